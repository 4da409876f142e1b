"""A compacted partition with 10 million keys and random updates.

Compaction is off while a round is published, so that both sizes get the same passes whatever the machine's speed.
"""

import time
from array import array
from random import Random

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

SIZE = 10_000_000
TOPIC = "accounts"
SAMPLE = 50_000
TIMEOUT_S = 1_200


def read(servers, offset, count):
    """Return (offset, key number, whether it has a value) for the next `count` records, or up to the end."""
    consumer, found = Consumer(servers | {"group.id": "growth", "enable.partition.eof": True}), []
    consumer.assign([TopicPartition(TOPIC, 0, offset)])
    try:
        while len(found) < count:
            for message in consumer.consume(count - len(found), 0.2):
                if error := message.error():
                    assert error.code() == KafkaError._PARTITION_EOF, error
                    return found
                found.append((message.offset(), int(message.key()), message.value() is not None))
        return found
    finally:
        consumer.close()


class Log:
    """Publishes records, and remembers which of them compaction must keep."""

    def __init__(self, broker, keys):
        self.broker = broker
        self.servers = {"bootstrap.servers": broker.bootstrap, "log_level": 0}
        self.numbers = array("i")  # by offset
        self.newest = array("i", [-1]) * keys
        self.deleted = set()

    def set_cleanup(self, cleanup):
        with self.broker.native() as client:
            client.topic(TOPIC, partitions=1)
            client.change(TOPIC, cleanup=cleanup)

    def publish(self, numbers, deletes=()):
        self.set_cleanup("delete")
        producer = Producer(self.servers | {"enable.idempotence": True, "linger.ms": 100})
        self.deleted = self.deleted.union(deletes)
        # The last key is sent twice. A pass has ended when the first of the two is gone.
        for number in (*deletes, *numbers, numbers[-1]):
            self.newest[number] = len(self.numbers)
            self.numbers.append(number)
            producer.produce(TOPIC, None if number in self.deleted else b"balance", b"%d" % number)
            if len(self.numbers) % 90_000 == 0:
                assert producer.flush(TIMEOUT_S) == 0
        assert producer.flush(TIMEOUT_S) == 0

    def compact(self):
        self.set_cleanup("compact")
        deadline_s = time.monotonic() + TIMEOUT_S
        while len(read(self.servers, len(self.numbers) - 2, 2)) > 1:
            assert time.monotonic() < deadline_s, "compaction stopped"
            time.sleep(len(self.newest) / 2_000_000)

    def check(self, first, count):
        kept = (at for at in range(first, len(self.numbers)) if self.newest[self.numbers[at]] == at)
        expected = [(at, self.numbers[at]) for _, at in zip(range(count), kept, strict=False)]
        assert read(self.servers, first, count) == [(*each, each[1] not in self.deleted) for each in expected]


def run(meter, size):
    broker, random, half = meter.start(), Random(0), size // 2
    log = Log(broker, size)
    with meter.phase("Publish and compact a new key", size):
        for first in 0, half:
            log.publish(range(first, first + half))
            log.compact()
    with meter.phase("Publish and compact a random update or delete", half):
        log.publish(random.choices(range(size), k=half), deletes=range(0, size, 100))
        log.compact()
    meter.restart("Restart with compacted keys", size)
    log.check(0, 1)
    sample = min(SAMPLE, size // 10)
    with meter.phase("Read a compacted record, after a crash", 3 * sample):
        for first in 0, half, size:
            log.check(first, sample)
