"""What test_consume.py shares with other tests."""

from tests.integration.amqp.broker import wait_until


def fill(channel, count, queue="q", **declaration):
    """Declare a queue and publish b"0", b"1" and so on."""
    channel.queue_declare(queue, durable=True, **declaration)
    for number in range(count):
        channel.basic_publish("", queue, b"%d" % number)
    assert ready(channel, queue) == count


def ready(channel, queue="q"):
    return channel.queue_declare(queue, passive=True).method.message_count


def drain(channel, queue="q"):
    """Return (number, redelivered) for each message in the queue."""
    found = []
    while (got := channel.basic_get(queue, auto_ack=True))[0]:
        found.append((int(got[2]), got[0].redelivered))
    return found


class Inbox:
    """A consumer that collects its deliveries."""

    def __init__(self, channel, queue="q", **options):
        self.channel = channel
        self.got = []
        self.tag = channel.basic_consume(queue, lambda _, *delivery: self.got.append(delivery), **options)

    def wait(self, count):
        wait_until(lambda: self.channel.connection.process_data_events(0) or len(self.got) >= count)
        return [int(body) for _, _, body in self.got]
