"""Request paths of Kafka clients."""

import confluent_kafka

from tests.calls.measure import repeat, request_path


@request_path(calls_max=620, tasks_max=2)
def kafka_produce_batch(cluster):
    settings = {"bootstrap.servers": f"127.0.0.1:{cluster.ports['kafka']}", "enable.idempotence": True}
    producer = confluent_kafka.Producer(settings | {"linger.ms": 10_000, "log_level": 2})

    def request():
        for _ in range(2_000):
            producer.produce("kafka-produce", b"x" * 100, partition=0)
        assert producer.flush(60) == 0

    yield repeat(2, request)
