"""What the tests do with a Kafka, or with Plait's gateway."""

from contextlib import closing, suppress

import kafka
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, OffsetSpec

from tests.mirror.harness import WAIT_S, until


def results(futures):
    return [each.result() for each in futures.values()]


class Kafka:
    def __init__(self, bootstrap):
        self.bootstrap = bootstrap
        self.admin = AdminClient(self.settings())

    def settings(self, **more):
        fixed = {
            "bootstrap.servers": self.bootstrap,
            "log_level": 0,
            "metadata.recovery.strategy": "none",
            "reconnect.backoff.max.ms": 500,
        }
        return fixed | {key.replace("_", "."): value for key, value in more.items()}

    def create(self, name, partitions=1, **configs):
        configs = {key.replace("_", "."): str(value) for key, value in configs.items()}
        results(self.admin.create_topics([NewTopic(name, partitions, config=configs)]))
        until(lambda: self.offset(name, partitions - 1) == 0)

    def delete(self, name):
        results(self.admin.delete_topics([name]))
        until(lambda: not self.partitions(name))

    def partitions(self, name):
        topic = self.admin.list_topics(timeout=WAIT_S).topics.get(name)
        return len(topic.partitions) if topic else 0

    def offset(self, name, partition=0, which=OffsetSpec.latest):
        """-1 while it is unavailable."""
        with suppress(KafkaException):
            if partition < self.partitions(name):
                return results(
                    self.admin.list_offsets({TopicPartition(name, partition): which()}, request_timeout=5)
                )[0].offset
        return -1

    def trim(self, name, offset):
        results(self.admin.delete_records([TopicPartition(name, 0, offset)]))

    def send(self, name, values, partition=0, **fields):
        """Return the errors."""
        producer = Producer(self.settings(enable_idempotence=True, message_max_bytes=20 << 20))
        errors = []
        for value in values:
            producer.produce(
                name, str(value), partition=partition, on_delivery=lambda error, _: errors.append(error), **fields
            )
        assert producer.flush(WAIT_S) == 0
        return [each for each in errors if each is not None]

    def transact(self, name, *outcomes):
        """Write three records in each transaction. The outcome None leaves it open. Return the producer."""
        producer = Producer(self.settings(transactional_id=name))
        producer.init_transactions(WAIT_S)
        for number, commits in enumerate(outcomes):
            producer.begin_transaction()
            for each in range(3):
                producer.produce(name, f"{commits} {number} {each}", partition=0)
            producer.flush()
            if commits is not None:
                (producer.commit_transaction if commits else producer.abort_transaction)(WAIT_S)
        return producer

    def read(self, name, partition=0, offset=-2):
        """Return (offset, key, value, headers, timestamp) of each committed record."""
        found = []
        with closing(
            Consumer(
                self.settings(
                    group_id="none",
                    enable_auto_commit=False,
                    enable_partition_eof=True,
                    check_crcs=True,
                    fetch_wait_max_ms=10,
                )
            )
        ) as consumer:
            consumer.assign([TopicPartition(name, partition, offset)])
            while not (each := consumer.poll(WAIT_S)).error():
                found.append((each.offset(), each.key(), each.value(), each.headers(), each.timestamp()[1]))
            assert each.error().name() == "_PARTITION_EOF"
        return found

    def contents(self, name, partition=0, offset=-2):
        return [each[1:] for each in self.read(name, partition, offset)]

    def commit(self, group, name, offset, metadata=""):
        with closing(
            kafka.KafkaConsumer(bootstrap_servers=self.bootstrap, group_id=group, enable_auto_commit=False)
        ) as consumer:
            consumer.commit({kafka.TopicPartition(name, 0): kafka.OffsetAndMetadata(offset, metadata, -1)})

    def committed(self, group):
        """confluent-kafka misreads metadata."""
        with closing(kafka.KafkaAdminClient(bootstrap_servers=self.bootstrap)) as admin:
            found = admin.list_group_offsets(group)[group]
        return next(
            ((each.offset, each.metadata or "") for key, each in found.items() if key.partition == 0), None
        )

    def config(self, name, key):
        return results(self.admin.describe_configs([ConfigResource("topic", name)]))[0][key].value

    def configure(self, name, key, value):
        entry = ConfigEntry(
            key, value, incremental_operation=AlterConfigOpType.SET if value else AlterConfigOpType.DELETE
        )
        results(self.admin.incremental_alter_configs([ConfigResource("topic", name, incremental_configs=[entry])]))
