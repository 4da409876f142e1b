"""One zstd batch of 10 KB records that is about 1 MB as sent, and 940 MB after decompression at full size."""

import plait
from tests.integration.kafka.producing.compressible import assert_values, produce_one_batch, value

SIZE = 90_000
SCALE_MIN = 1
"""A smaller batch is decompressed whole and not in parts, which takes a third fewer calls."""


def run(meter, size):
    broker = meter.start()
    with broker.native() as client:
        topic, queue = client.topic("events"), client.queue("jobs")
        with meter.phase("Compressed Kafka batch, per 10 KB record", 2 * size):
            for name in ("events", "jobs"):
                produce_one_batch(broker, name, size)
        with topic.read(from_="beginning") as reader:
            assert_values(reader, range(size))
        tenth = plait.Filter(headers={"tenth": "yes"})
        with meter.phase("Filtering it", size), topic.read(from_="beginning", filter=tenth) as reader:
            assert_values(reader, range(0, size, 10))
        with meter.phase("Consuming it from a queue", size), queue.consume() as consumer:
            for number in range(size):
                message = next(consumer)
                assert message.value == value(number)
                message.ack_soon()
