"""What test_messages.py shares with other tests."""


def send_trace_header(client, value):
    client.meta.events.register(
        "before-send", lambda request, **_: request.headers.update({"X-Amzn-Trace-Id": value})
    )
