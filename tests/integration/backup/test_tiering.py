"""Tiered topics with broker processes: each kind of reader, Kafka's configs and tools, and restores."""

import json
import time
from contextlib import closing
from datetime import UTC, datetime
from itertools import islice
from urllib.request import urlopen

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, ShareConsumer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic

import plait
from tests.integration.amqp.broker import wait_until
from tests.integration.backup.scenario import running_nodes
from tests.integration.backup.test_archive import command, wait_for_checkpoint
from tests.integration.kafka.java_tools import needs_java, running_tools

OLD, ABORTED, NEW = ([b"%s %d" % (kind, n) for n in range(30)] for kind in (b"old", b"aborted", b"new"))
COMMITTED = [*enumerate(OLD), *enumerate(NEW, 60)]
FIRST_MS = time.time_ns() // 1_000_000 - 60_000
TIERED = {"remote.storage.enable": "true", "local.retention.ms": "1"}


def archiving(url):
    return "--archive", url, "--archive-interval", "1s", "--http", "127.0.0.1:0"


def detail(client, name="log"):
    return client.describe(name).details["partitions_detail"][0]


def pairs(messages):
    return [(each.offset, each.value) for each in messages]


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    return tmp_path_factory.mktemp("archive").as_uri()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, url):
    """The first 60 records of `log` and `stream` are only in the archive."""
    with running_nodes(tmp_path_factory.mktemp("tiered") / "nodes", 1, *archiving(url)) as cluster:
        (node,), numbers = cluster.nodes, iter(range(90))
        admin, producer = AdminClient(node.kafka_options), Producer(node.kafka_options | {"transactional.id": "t"})
        admin.create_topics([NewTopic("log", 1, config=TIERED)])["log"].result()
        producer.init_transactions()
        with node.native() as client, node.redis() as redis:
            for values in OLD, ABORTED, NEW:
                producer.begin_transaction()
                for value, number in zip(values, numbers, strict=False):
                    producer.produce("log", value, timestamp=FIRST_MS + number)
                    redis.xadd("stream", {"v": value}, id=f"{number}-1")
                producer.flush()
                (producer.abort_transaction if values is ABORTED else producer.commit_transaction)()
                if values is ABORTED:
                    client.topic("stream").change(local_retention_ms=1)
                    wait_until(lambda: all(detail(client, e)["local_start"] == 60 for e in ("log", "stream")))
                    for name in "log", "stream":
                        client.topic(name).change(local_retention_ms=3_600_000)
            wait_for_checkpoint(client)
        yield cluster


@pytest.fixture
def node(cluster):
    return cluster.nodes[0]


@pytest.mark.verify
def test_the_sdk_and_the_console_read_across_the_boundary(node, cli, cluster):
    with node.native() as client:
        topic = client.topic("log")
        assert pairs(topic.read(to_end=True)) == COMMITTED
        since = datetime.fromtimestamp((FIRST_MS + 7.5) / 1_000, UTC)
        assert pairs(topic.read(from_=since, to_end=True))[-52:] == COMMITTED[8:]
        for shared in False, True:
            with topic.subscribe(f"shared-{shared}", shared=shared, from_="beginning") as consumer:
                assert pairs(islice(consumer, 60)) == COMMITTED
        archived = detail(client)["archived_bytes"]
    assert archived > 0
    with urlopen(f"http://{node.ready['http']}/api/v1/topics/log/messages?partition=0&offset=0&limit=60") as page:
        assert [each["offset"] for each in json.load(page)["messages"]] == [offset for offset, _ in COMMITTED]
    assert "archived" in cli("topic", "describe", "log", server=cluster).lower()
    with urlopen(f"http://{node.ready['http']}/metrics") as page:
        assert f'plait_topic_archived_bytes{{topic="log"}} {archived}' in page.read().decode()
    cli("quota", "set", "default-namespace", "stored_bytes=1GiB", server=cluster)
    assert json.loads(cli("quota", "list", "--json", server=cluster))[0]["archived_bytes"] > archived


@pytest.mark.parametrize("level", ["read_committed", "read_uncommitted"])
def test_kafka_consumers_read_across_the_boundary(node, level):
    expected = COMMITTED if level == "read_committed" else [*enumerate(OLD + ABORTED + NEW)]
    with closing(Consumer(node.kafka_options | {"group.id": level, "isolation.level": level})) as consumer:
        consumer.assign([TopicPartition("log", 0, 0)])
        assert [(e.offset(), e.value()) for e in consumer.consume(len(expected), 30)] == expected
        for offset in 0, 17, 75:
            assert consumer.offsets_for_times([TopicPartition("log", 0, FIRST_MS + offset)])[0].offset == offset


def test_a_share_group_reads_across_the_boundary(node):
    admin, values = AdminClient(node.kafka_options), []
    start = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
    (done,) = admin.incremental_alter_configs([ConfigResource("group", "g", incremental_configs=[start])]).values()
    done.result()
    with closing(ShareConsumer(node.kafka_options | {"group.id": "g"})) as consumer:
        consumer.subscribe(["log"])
        wait_until(lambda: values.extend(each.value() for each in consumer.poll(0.1)) or NEW[-1] in values)
    assert [each for each in values if each not in ABORTED] == OLD + NEW


def test_amqp_and_redis_streams_read_across_the_boundary(node):
    with node.amqp() as connection:
        (channel := connection.channel()).basic_qos(prefetch_count=100)
        messages = islice(channel.consume("log", arguments={"x-stream-offset": "first"}), 60)
        assert [(given.headers["x-stream-offset"], body) for _, given, body in messages] == COMMITTED
    entries = [(b"%d-1" % number, {b"v": value}) for number, value in enumerate(OLD + ABORTED + NEW)]
    with node.redis() as redis:
        assert redis.xrange("stream") == redis.xrevrange("stream")[::-1] == entries
        assert redis.xrange("stream", 55, 65) == redis.xrevrange("stream", 65, 55)[::-1] == entries[55:66]
        redis.xgroup_create("stream", "g", "9-1")
        assert redis.xreadgroup("g", "c", {"stream": ">"})[0][1] == entries[10:]


@pytest.mark.verify
@needs_java
def test_kafkas_tools_read_a_tiered_topic(node, tmp_path):
    with running_tools(tmp_path, node.bootstrap) as tools:
        _, output = tools.run("console-consumer --topic log --from-beginning --max-messages 90")
        assert b"\n".join(OLD + ABORTED + NEW).decode() in output
        offsets = {"earliest": 0, "latest": 90, "earliest-local": 60, "latest-tiered": 59, "max-timestamp": 89}
        for at, offset in (offsets | {FIRST_MS + 17: 17}).items():
            assert tools.run(f"get-offsets --topic log --time {at}") == (0, f"log:0:{offset}")


def test_kafkas_configs_show_the_settings_and_other_kinds_refuse_them(node):
    admin = AdminClient(node.kafka_options)
    (configs,) = admin.describe_configs([ConfigResource("topic", "log")]).values()
    assert [configs.result()[name].value for name in TIERED] == ["true", "3600000"]
    with pytest.raises(KafkaException, match=r"INVALID_CONFIG.*never rewritten"):
        admin.create_topics([NewTopic("c", 1, config=TIERED | {"cleanup.policy": "compact"})])["c"].result()
    with node.native() as client:
        with pytest.raises(plait.SettingInvalid, match="never rewritten"):
            client.topic("log").change(cleanup="compact")
        with pytest.raises(plait.SettingInvalid, match="when it is acknowledged"):
            client.queue("q", local_retention_ms=1)


@pytest.mark.parametrize("way", ["same archive", "no archive", "directory", "standby"])
def test_a_restore_downloads_tiered_records_only_if_its_nodes_cannot(cluster, url, tmp_path, cli, way):
    with cluster.native() as client:
        source = f"{url}/{client.cluster_status()['cluster_id']}"
    flags = archiving(url) if way in ("same archive", "standby") else ()
    with running_nodes(tmp_path / "new", 1, *flags) as target, target.native() as client:
        if way == "directory":
            cli("backup", source := tmp_path / "copy", server=cluster)
        if way == "standby":
            with command(target.nodes[0], "restore", source, "--follow"):
                wait_until(
                    lambda: any(
                        each["role"] == "standby" and each["checkpoint"]
                        for each in client.cluster_status()["archives"]
                    )
                )
        cli(
            "restore",
            source,
            *["--promote"] * (way == "standby"),
            server=target,
            warning=f"keep {source}" * bool(flags),
        )
        assert detail(client)["local_start"] == (60 if flags else 0)
        assert pairs(client.topic("log").read(to_end=True)) == COMMITTED
        if not flags:
            with pytest.raises(plait.SettingInvalid, match="--archive"):
                client.topic("other", local_retention_ms=1)


@pytest.mark.verify
def test_a_redis_group_that_has_caught_up_needs_no_archive(tmp_path):
    with running_nodes(tmp_path / "nodes", 1, *archiving((tmp_path / "store").as_uri())) as cluster:
        (node,) = cluster.nodes
        with node.native() as client, node.redis() as redis:
            redis.xadd("log", {"n": 1}, id="1-1")
            redis.xgroup_create("log", "g")
            client.change("log", local_retention_ms=1)
            wait_until(lambda: detail(client)["local_start"])
        node.kill()
        (tmp_path / "store").rename(tmp_path / "away")
        (tmp_path / "store").touch()
        node.start()
        with node.redis() as redis:
            entries = [(redis.xadd("log", {"n": 2}, maxlen=1_000), {b"n": b"2"})]
            assert redis.xreadgroup("g", "c", {"log": ">"})[0][1] == redis.xrange("log", "(1-1") == entries
            assert redis.xinfo_groups("log")[0]["lag"] == 0
