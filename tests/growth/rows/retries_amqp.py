"""An AMQP consumer leaves every second message unacknowledged. They return when its connection closes."""

import pika

from tests.growth.rows.retries import publish

SIZE = 200_000


def consume(address, expected, is_kept):
    missing = set(expected)
    with pika.BlockingConnection(pika.URLParameters(f"amqp://{address}/%2F?heartbeat=0")) as connection:
        channel = connection.channel()
        for method, _, body in channel.consume("jobs", inactivity_timeout=120):
            assert method is not None, f"{len(missing):,} messages were not delivered"
            missing.remove(number := int(body))
            if not is_kept(number):
                channel.basic_ack(method.delivery_tag)
            if not missing:
                break


def run(meter, size):
    broker = meter.start("--amqp", "127.0.0.1:0")
    publish(broker, 2 * size)
    with meter.phase("AMQP delivery, every second one left unacknowledged", 2 * size):
        consume(broker.ready["amqp"], range(2 * size), lambda number: number % 2)
    with meter.phase("AMQP redelivery after the connection closed", size):
        consume(broker.ready["amqp"], range(1, 2 * size, 2), lambda number: False)
