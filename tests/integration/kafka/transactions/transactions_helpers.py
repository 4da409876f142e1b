"""What test_transactions.py shares with other tests."""

import confluent_kafka as ck

from gateways.kafka.schemas.produce import INIT_PRODUCER_ID
from gateways.kafka.schemas.transactions import (
    ADD_PARTITIONS_TO_TXN,
    DESCRIBE_TRANSACTIONS,
    END_TXN,
    TXN_OFFSET_COMMIT,
)

WAIT_S = 30


def producer_of(broker, name, **settings):
    producer = ck.Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": name, **settings})
    producer.init_transactions(WAIT_S)
    return producer


def consumer_of(broker, group, **settings):
    defaults = {"auto.offset.reset": "earliest", "enable.auto.commit": False, "fetch.wait.max.ms": 20}
    return ck.Consumer({"bootstrap.servers": broker.bootstrap, "group.id": group, **defaults, **settings})


def read(broker, topic, isolation="read_committed", partitions=1):
    values, ended = [], set()
    with consumer_of(broker, "reader", **{"isolation.level": isolation, "enable.partition.eof": True}) as consumer:
        consumer.assign([ck.TopicPartition(topic, number, 0) for number in range(partitions)])
        while len(ended) < partitions:
            message = consumer.poll(WAIT_S)
            if message.error() is None:
                values.append(message.value())
            elif message.error().code() == ck.KafkaError._PARTITION_EOF:
                ended.add(message.partition())
    return values


def committed(broker, name):
    with consumer_of(broker, name) as consumer:
        return consumer.committed([ck.TopicPartition(name, 0)], WAIT_S)[0].offset


class RawProducer:
    def __init__(self, raw, name, timeout_ms=60_000):
        self.raw, self.name, self.timeout_ms = raw, name, timeout_ms
        self.held = {"producer_id": -1, "producer_epoch": -1}

    def call(self, api, version=3, **body):
        return self.raw.call(api, version, transactional_id=self.name, **self.held, **body)

    def init(self):
        response = self.call(INIT_PRODUCER_ID, 4, transaction_timeout_ms=self.timeout_ms)
        if not response.error_code:
            self.held = {"producer_id": response.producer_id, "producer_epoch": response.producer_epoch}
        return response.error_code

    def add(self, *partitions, version=3, topic=None):
        body = {
            "transactional_id": self.name,
            **self.held,
            "topics": [{"name": topic or self.name, "partitions": partitions}],
        }
        response = self.raw.call(
            ADD_PARTITIONS_TO_TXN, version, **{f"v3_and_below_{k}": v for k, v in body.items()}
        )
        return [
            each.partition_error_code for each in response.results_by_topic_v3_and_below[0].results_by_partition
        ]

    def stage(self, metadata="", **member):
        partitions = [{"partition_index": 0, "committed_offset": 5, "committed_metadata": metadata}]
        topics = [{"name": self.name, "partitions": partitions}]
        response = self.call(TXN_OFFSET_COMMIT, group_id=self.name, topics=topics, **member)
        return response.topics[0].partitions[0].error_code

    def end(self, commit):
        return self.call(END_TXN, committed=commit).error_code

    def describe(self):
        return self.raw.call(DESCRIBE_TRANSACTIONS, 0, transactional_ids=[self.name]).transaction_states[0]
