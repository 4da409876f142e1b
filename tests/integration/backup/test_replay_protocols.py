"""With every protocol, a replay of more partitions than fit CACHE_BYTES downloads each byte about once."""

import re
from contextlib import closing
from random import Random
from urllib.request import urlopen

import pytest
from confluent_kafka import Consumer, TopicPartition

from tests.integration.amqp.broker import wait_until
from tests.integration.backup.scenario import running_nodes
from tests.integration.backup.test_tiering import archiving, detail

TOPICS = [f"log-{number}" for number in range(90)]
RECORDS = 60
RECORD_BYTES = 32_000
TOTAL_RECORDS = len(TOPICS) * RECORDS

pytestmark = [pytest.mark.verify, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("replay")
    random = Random(0)
    with running_nodes(folder / "nodes", 1) as cluster:
        (node,) = cluster.nodes
        with node.native() as client:
            for name in TOPICS:
                topic = client.topic(name)
                for _ in range(RECORDS):
                    topic.publish(random.randbytes(RECORD_BYTES))
        node.stop()
        node.flags += archiving((folder / "archive").as_uri())
        node.start()
        with node.native() as client:
            wait_until(lambda: client.cluster_status()["archives"])
            for name in TOPICS:
                client.topic(name).change(local_retention_ms=1)
            for name in TOPICS:
                wait_until(lambda name=name: detail(client, name)["local_start"] == RECORDS)
        yield node


def kafka(node, fetch_bytes=1 << 20):
    options = {"group.id": "replay", "max.partition.fetch.bytes": fetch_bytes, "fetch.queue.backoff.ms": 10}
    with closing(Consumer(node.kafka_options | options)) as consumer:
        consumer.assign([TopicPartition(name, 0, 0) for name in TOPICS])
        for _ in range(TOTAL_RECORDS):
            assert len(consumer.poll(60).value()) == RECORD_BYTES


def kafka_with_small_fetches(node):
    kafka(node, fetch_bytes=65_536)


def amqp(node):
    with node.amqp() as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=2)
        received = []

        def acknowledge(channel, method, properties, body):
            received.append(method.delivery_tag)
            channel.basic_ack(method.delivery_tag)

        for name in TOPICS:
            channel.basic_consume(name, acknowledge, arguments={"x-stream-offset": "first"})
        while len(received) < TOTAL_RECORDS:
            connection.process_data_events(1)


def redis(node):
    positions = {name.encode(): b"0" for name in TOPICS}
    received = 0
    with node.redis() as client:
        while received < TOTAL_RECORDS:
            for name, entries in client.xread(positions, count=2):
                positions[name] = entries[-1][0]
                received += len(entries)


def sdk(node):
    with node.native() as client:
        readers = [iter(client.topic(name).read(to_end=True)) for name in TOPICS]
        assert sum(1 for _ in zip(*readers, strict=True)) == RECORDS


@pytest.mark.parametrize("replay", [kafka, kafka_with_small_fetches, amqp, redis, sdk])
def test_each_byte_is_downloaded_about_once(node, replay):
    node.stop()
    node.start()
    replay(node)
    with urlopen(f"http://{node.ready['http']}/metrics") as page:
        metric = re.search(r"^plait_archive_read_bytes_total (\d+)", page.read().decode(), re.MULTILINE)
    downloads_per_byte = int(metric[1]) / (TOTAL_RECORDS * RECORD_BYTES)
    print(f"{replay.__name__}: {downloads_per_byte:.2f} downloads per byte")
    assert 1 <= downloads_per_byte < 1.1
