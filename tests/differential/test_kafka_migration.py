"""MirrorMaker 2 copies a Kafka that is in use to Plait."""

import re
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.chaos.boxes import free_ports
from tests.compare import install
from tests.compare.processes import Processes
from tests.conformance.kafka import start_peer
from tests.integration.amqp.broker import ROOT
from tests.integration.kafka.admin.topic_admin_helpers import result
from tests.integration.kafka.broker import running_cluster
from tests.integration.kafka.java_tools import QUICK_START, needs_java, running_tools

pytestmark = [pytest.mark.verify, pytest.mark.timeout(600), needs_java]
PROPERTIES = (ROOT / "tests/differential/mirror-maker.properties").read_text()
NO_TASK_RESTART = "plait.heartbeat.interval.ms = 30000\nplait.session.timeout.ms = 90000\n"
"""A worker that finds no coordinator for one heartbeat interval restarts its tasks, which then copy records again.

A failover on a busy machine can exceed the default of 3 s. Without a restart, any duplicate is Plait's.
"""
KAFKA_GROUP = ("consumer-groups", "--bootstrap-server kafka:9092 --describe --group billing")
PLAIT_GROUP = ("consumer-groups", "--bootstrap-server plait:9092 --describe --group billing")
END_OFFSETS = ("get-offsets", "--bootstrap-server plait:9092")
CLEAN_UP = (
    "topics",
    "--bootstrap-server plait:9092 --delete --topic 'heartbeats|mm2-.*\\.internal|kafka\\.checkpoints\\.internal'",
)
PARTITIONS, BACKLOG, DELETED = 3, 30_000, 100
TOPICS = {
    "orders": {"retention.ms": "86400000", "max.message.bytes": "2000000"},
    "prices": {"cleanup.policy": "compact", "min.compaction.lag.ms": "60000"},
}
START_MS = time.time_ns() // 1_000_000 - 3_600_000


def settings(bootstrap, **more):
    return {"bootstrap.servers": bootstrap, "log_level": 0} | {key.replace("_", "."): more[key] for key in more}


class Shop:
    """A producer of numbered records, and a consumer that notes the numbers in each partition."""

    def __init__(self):
        self.sent = 0
        self.received = defaultdict(list)

    def send(self, producer):
        number, text = self.sent, str(self.sent)
        producer.produce(
            "orders", text, text, number % PARTITIONS, timestamp=START_MS + number, headers={"n": text}
        )
        self.sent += 1

    def produce(self, bootstrap, stop):
        producer = Producer(settings(bootstrap, enable_idempotence=True))
        while not stop.wait(0.005):
            self.send(producer)
        assert producer.flush(60) == 0

    def consume(self, bootstrap, reset, stop):
        with closing(
            Consumer(settings(bootstrap, group_id="billing", auto_offset_reset=reset, auto_commit_interval_ms=200))
        ) as consumer:
            consumer.subscribe(["orders"])
            while not stop.is_set():
                for record in consumer.consume(500, 0.1):
                    value, number = record.value(), int(record.value())
                    found = record.key(), record.headers(), record.timestamp()[1], record.partition()
                    assert found == (value, [("n", value)], START_MS + number, number % PARTITIONS)
                    self.received[record.partition()].append(number)

    def has_read(self, count):
        return all(max(self.received[each][-1:], default=0) >= count - PARTITIONS for each in range(PARTITIONS))


@contextmanager
def running(client, *arguments):
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(client, *arguments, stop)
        try:
            yield
        finally:
            stop.set()
            done.result()


def fill(kafka, shop):
    """Deleted and aborted records make the offsets on Plait differ from Kafka's."""
    admin = AdminClient(settings(kafka))
    for name, config in TOPICS.items():
        result(admin.create_topics([NewTopic(name, PARTITIONS, config=config)]))
    producer = Producer(settings(kafka, transactional_id="fill"))
    producer.init_transactions(60)
    producer.begin_transaction()
    for number in range(2 * DELETED * PARTITIONS):
        producer.produce("orders", "aborted", partition=number % PARTITIONS)
    assert producer.flush(60) == 0
    producer.abort_transaction(60)
    result(admin.delete_records([TopicPartition("orders", 0, DELETED)]))
    producer.begin_transaction()
    producer.produce("prices", None, "tombstone", 0)
    while shop.sent < BACKLOG:
        shop.send(producer)
    producer.commit_transaction(60)


def test_a_consumer_continues_on_plait_without_a_gap(tmp_path):
    jars = install.kafka(("connect-mirror", "connect-runtime"), "kafka-mirror")
    port, controller_port = free_ports(2)
    kafka, shop = f"127.0.0.1:{port}", Shop()
    with (
        Processes(tmp_path / "kafka") as source,
        running_cluster(tmp_path) as cluster,
        running_tools(tmp_path, kafka) as tools,
    ):
        plait, tools.options = cluster.bootstrap, []

        def with_addresses(text):
            return text.replace("kafka:9092", kafka).replace("plait:9092", plait)

        def run(*command):
            return tools.run(with_addresses(" ".join(command)))[1]

        def offsets(command):
            return [int(each) for each in re.findall(r"^billing orders \d (\d+)", run(*command), re.MULTILINE)]

        def copied():
            return sum(map(int, re.findall(r"^orders:\d:(\d+)", run(*END_OFFSETS), re.MULTILINE)))

        def wait(processes, condition, what):
            processes.wait_until(lambda: condition() or time.sleep(0.3), what)

        start_peer(source, port=port, controller_port=controller_port)
        fill(kafka, shop)
        with Processes(tmp_path / "mirror") as mirror, ExitStack() as on_plait:
            with running(shop.produce, kafka):
                with running(shop.consume, kafka, "earliest"):
                    (mirror.folder / "mirror.properties").write_text(with_addresses(PROPERTIES + NO_TASK_RESTART))
                    main = "org.apache.kafka.connect.mirror.MirrorMaker"
                    mirror.spawn("java", *QUICK_START, "-cp", f"{jars}/*", main, "mirror.properties")
                    wait(mirror, copied, "the first records")
                    (killed := cluster.leader("orders")).kill()
                    killed.start()
                    wait(
                        mirror,
                        lambda: len(offsets(KAFKA_GROUP)) == len(offsets(PLAIT_GROUP)) == PARTITIONS,
                        "offsets",
                    )
                    wait(mirror, lambda: shop.has_read(BACKLOG + 300), "the consumer on Kafka")
                on_kafka = sum(map(len, shop.received.values()))
                wait(mirror, lambda: sum(offsets(PLAIT_GROUP)) > BACKLOG, "recent offsets")
                on_plait.enter_context(running(shop.consume, plait, "error"))
                wait(mirror, lambda count=shop.sent + 300: shop.has_read(count), "the consumer on Plait")
            wait(mirror, lambda: copied() >= shop.sent, "the last records")
            with running(shop.produce, plait):
                wait(mirror, lambda count=shop.sent + 300: shop.has_read(count), "the producer on Plait")
            wait(mirror, lambda: shop.has_read(shop.sent), "the end")

        assert copied() == shop.sent
        for partition, numbers in shop.received.items():
            # MirrorMaker's translated offsets lag, so records are repeated, also between two Kafkas.
            assert list(dict.fromkeys(numbers)) == list(range(partition, shop.sent, PARTITIONS))
        repeated = sum(map(len, shop.received.values())) - shop.sent
        print(f"{shop.sent} records, {on_kafka} read on Kafka, {repeated} read twice")
        assert repeated <= on_kafka - BACKLOG

        assert run(*CLEAN_UP) == ""
        assert run("topics --bootstrap-server plait:9092 --list").split() == ["__consumer_offsets", *TOPICS]
        assert run("topics --bootstrap-server kafka:9092 --list --exclude-internal").split() == list(TOPICS)
        assert "prices:0:1\n" in run(*END_OFFSETS)
        for name, configs in TOPICS.items():
            described = run(f"topics --bootstrap-server plait:9092 --describe --topic {name}")
            assert all(f"{key}={value}" in described for key, value in configs.items()), described
