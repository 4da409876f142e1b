"""What test_produce.py shares with other tests."""

from itertools import islice

from gateways.kafka.schemas.produce import PRODUCE


def read(topic, count):
    with topic.read() as reader:
        return list(islice(reader, count))


def request(name, batch, *, index=0, acks=-1, timeout_ms=10_000):
    topic = {"name": name, "partition_data": [{"index": index, "records": batch}]}
    return {"acks": acks, "timeout_ms": timeout_ms, "topic_data": [topic]}


def result(response):
    return response.responses[0].partition_responses[0]


def produce(raw, name, batch, **options):
    return result(raw.call(PRODUCE, 9, **request(name, batch, **options)))
