"""confluent-kafka, with an idempotent producer, which implies `acks=all`."""

from __future__ import annotations

from time import perf_counter

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

TIMEOUT_S = 60
BATCH_BYTES = 256 * 1024
SENDS_PER_CLOCK_READ = 1000
FULL_BUFFER_WAIT_S = 0.002


class Client:
    def __init__(self, stack, port, nodes):
        self._settings = {"bootstrap.servers": f"127.0.0.1:{port}"}
        self._nodes = nodes
        self._admin = AdminClient(self._settings)
        self._created = []

    async def producer(self, name, partitions):
        self._admin.create_topics([NewTopic(name, partitions, self._nodes)])[name].result(TIMEOUT_S)
        self._created.append(name)
        errors = []
        settings = {
            "enable.idempotence": True,
            "batch.size": BATCH_BYTES,
            "delivery.report.only.error": True,
            "on_delivery": lambda error, _: errors.append(error),
        }
        producer = Producer(self._settings | settings)

        async def produce(body, until_s):
            count = 0
            while perf_counter() < until_s:
                try:
                    for _ in range(SENDS_PER_CLOCK_READ):
                        producer.produce(name, body)
                        count += 1
                except BufferError:
                    producer.poll(FULL_BUFFER_WAIT_S)
            assert producer.flush(TIMEOUT_S) == 0, f"messages were unconfirmed after {TIMEOUT_S} s"
            assert not errors, errors[0]
            return count

        return produce

    async def delete_all(self):
        for deleted in self._admin.delete_topics(self._created).values():
            deleted.result(TIMEOUT_S)
