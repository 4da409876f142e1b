"""What test_pubsub.py shares with other tests."""


def event(subscriber):
    message = subscriber.get_message(timeout=30)
    return message["type"], message["channel"], message["data"]
