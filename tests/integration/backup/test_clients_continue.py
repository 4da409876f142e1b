"""Each protocol's Java and Python clients continue after the loss of a cluster that had failovers and restarts."""

import shutil
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import pytest
from confluent_kafka import Consumer, TopicPartition

from tests.compare import install
from tests.conformance.sources import conformance_cache, digest
from tests.conformance.sqs import aws_variables
from tests.integration.amqp.broker import wait_until
from tests.integration.backup import scenario
from tests.integration.backup.scenario import Node, running_nodes
from tests.integration.backup.test_archive import command
from tests.integration.kafka.broker import running

PROGRAMS = Path(__file__).with_name("java_clients")
PREFIX = "java-"

pytestmark = [
    pytest.mark.verify,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not (shutil.which("javac") and shutil.which("mvn")), reason="needs a JDK and Maven"),
]


class Remains(NamedTuple):
    """What is left of the source."""

    directory: Path
    url: str
    node_folder: Path
    sqs_message_id: str


def java_libraries():
    folder = conformance_cache() / f"java-clients-{digest((PROGRAMS / 'pom.xml').read_bytes())}"
    if not (folder / "complete").exists():
        folder.mkdir(exist_ok=True)
        manifest = shutil.copy(PROGRAMS / "pom.xml", folder)
        install.run("mvn", "-q", "-B", "-f", manifest, "dependency:copy-dependencies", "-DoutputDirectory=libs")
        (folder / "complete").touch()
    return folder / "libs"


def run_java(node, step, prefix=PREFIX):
    java = "java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{java_libraries()}/*"
    addresses = node.bootstrap, str(node.amqp_port), str(node.redis_port), node.endpoint
    program = PROGRAMS / "Application.java", step, *addresses, prefix
    assert install.run("env", *aws_variables(node.endpoint), "timeout", "300", *java, *program) == "passed"


def read_and_commit(node, topic):
    """Read one record with librdkafka, which silently commits nothing if the group has a higher leader epoch."""
    options = {"group.id": "librdkafka", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    with closing(Consumer(node.kafka_options | options)) as consumer:
        consumer.assign([TopicPartition(topic, 0)])
        record = consumer.poll(60)
        consumer.commit(asynchronous=False)
        (committed,) = consumer.committed([TopicPartition(topic, 0)], 60)
    assert committed.offset == record.offset() + 1
    return record.value()


def check_continues(node, prefix=PREFIX):
    assert read_and_commit(node, f"{prefix}events") == b"unread"
    run_java(node, "after", prefix)


def check_all_continue(node, remains):
    check_continues(node)
    scenario.check(node)
    scenario.check_aws(node, remains.sqs_message_id)


def fail_over_and_restart(cluster, topic):
    for _ in range(2):
        leader = cluster.leader(topic)
        leader.kill()
        wait_until(lambda: cluster.leader(topic).is_running)
        leader.start()
    for node in cluster.nodes:
        node.stop()
        node.start()


@pytest.fixture(scope="module")
def remains(tmp_path_factory):
    folder = tmp_path_factory.mktemp("source")
    directory = folder / "backup"
    url = (folder / "archive").as_uri()
    with running_nodes(folder / "nodes", 3) as source:
        node = source.nodes[0]
        with source.native() as client:
            client.topic(f"{PREFIX}events", replicas=3)
        fail_over_and_restart(source, f"{PREFIX}events")
        run_java(node, "before")
        assert read_and_commit(node, f"{PREFIX}events") == b"read"
        scenario.populate(node)
        sqs_message_id = scenario.populate_aws(node)
        for destination in (str(directory), url):
            with command(node, "backup", destination) as backup:
                assert backup.wait(120) == 0
    return Remains(directory, url, folder / "nodes/0", sqs_message_id)


@pytest.fixture
def new(tmp_path):
    with running_nodes(tmp_path / "new", 1) as cluster:
        yield cluster


def test_after_a_restore_from_a_directory(remains, new, cli):
    cli("restore", remains.directory, "--no-pause-expiry", server=new)
    check_all_continue(new.nodes[0], remains)


def test_after_a_restore_from_an_archive(remains, new, cli):
    cli("restore", remains.url, "--no-pause-expiry", server=new)
    check_all_continue(new.nodes[0], remains)


def test_after_a_restore_under_other_names(remains, new, cli):
    for name in ("events", "jobs", "stream", "inbox.fifo"):
        cli("restore", remains.url, "--only", PREFIX + name, "--as", f"copy-{name}", server=new)
    check_continues(new.nodes[0], "copy-")


def test_after_a_promotion(remains, tmp_path, cli):
    with running_nodes(tmp_path / "standby", 3) as standby:
        with command(standby.nodes[0], "restore", remains.url, "--follow") as follower:
            assert "loaded checkpoint 1 " in follower.stdout.readline()
            cli("restore", remains.url, "--promote", "--no-pause-expiry", server=standby)
            assert follower.wait(60) == 0
        check_all_continue(standby.nodes[0], remains)


def test_after_a_recovery_from_one_node(remains, tmp_path, cli):
    shutil.copytree(remains.node_folder / "data", tmp_path / "data")
    cli("recover", "--data", tmp_path / "data", "--yes")
    node = Node(tmp_path)
    with running(node):
        check_all_continue(node, remains)


@pytest.mark.parametrize("restarts", [0, 3])
def test_with_the_epochs_that_version_0_3_restored(remains, new, cli, restarts):
    """After the restarts, the stored epoch is no longer above the leader's, but still above the records'."""
    (node,) = new.nodes
    cli("restore", remains.directory, server=new)
    for group in ("classic", "consumer", "pipeline", "librdkafka"):
        with closing(Consumer(node.kafka_options | {"group.id": group})) as consumer:
            consumer.commit(offsets=[TopicPartition(f"{PREFIX}events", 0, 1, leader_epoch=3)], asynchronous=False)
    for _ in range(restarts):
        node.stop()
        node.start()
    check_continues(node)
