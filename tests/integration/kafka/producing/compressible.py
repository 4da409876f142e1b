"""Batches that are far larger after decompression, sent by librdkafka."""

import confluent_kafka as ck

VALUE = b'{"metric":"cpu","value":0}' * 400


def value(number):
    return b"%08d" % number + VALUE


def produce_one_batch(broker, name, count, codec="zstd", keys=1_000_000, **settings):
    """Send `count` records of 10 KB. Java's producer builds such batches itself: it counts compressed bytes."""
    large = dict.fromkeys(("batch.size", "message.max.bytes"), 1_000_000_000)
    large |= {"linger.ms": 60_000, "batch.num.messages": count, "queue.buffering.max.messages": count}
    producer = ck.Producer({"bootstrap.servers": broker.bootstrap, "compression.type": codec} | large | settings)
    producer.list_topics(name, 30)
    reports = []
    for number in range(count):
        headers = {"tenth": "yes"} if number % 10 == 0 else None
        record = {"key": b"%d" % (number % keys), "partition": 0, "headers": headers}
        producer.produce(name, value(number), **record, on_delivery=lambda error, _: reports.append(error))
    assert producer.flush(120) == 0
    assert reports == [None] * count


def assert_values(messages, numbers):
    for number in numbers:
        assert next(messages).value == value(number)
