"""What test_publishing.py shares with other tests."""


def count(channel, queue="q"):
    return channel.queue_declare(queue, passive=True).method.message_count
