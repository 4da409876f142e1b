"""`plait serve --coordinators`."""

import pytest
from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import AdminClient

from cluster.catalogue.machine import COORDINATORS_MAX
from node.metadata.coordinator_count import default_coordinators
from plait.cli import app
from plait.config.settings import SettingsError, load
from tests.integration.amqp.broker import wait_until
from tests.integration.clusters import free_port
from tests.integration.kafka.broker import KafkaBroker, running, running_broker, running_cluster

WARNING = "--coordinators is ignored"
OFFSETS = {f"group-{number}": number for number in range(40)}


def coordinators(node):
    with node.native() as client:
        return client.cluster_status()["coordinators"]


def admin_of(node):
    return AdminClient({"bootstrap.servers": node.bootstrap})


def commit_offsets(node):
    with node.native() as client:
        client.topic("events", partitions=1).publish_many([b"x"] * len(OFFSETS))
    admin = admin_of(node)
    for group, offset in OFFSETS.items():
        request = ConsumerGroupTopicPartitions(group, [TopicPartition("events", 0, offset)])
        admin.alter_consumer_group_offsets([request])[group].result()


def listed_groups(admin):
    return sorted(group.group_id for group in admin.list_consumer_groups().result().valid)


def check_offsets(node):
    admin = admin_of(node)
    wait_until(lambda: listed_groups(admin) == sorted(OFFSETS))
    for group, offset in OFFSETS.items():
        found = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])[group].result()
        assert [partition.offset for partition in found.topic_partitions] == [offset]


def run_cli(node, *arguments):
    assert app.run([*arguments, "--server", node.ready["native"]]) == 0


@pytest.mark.parametrize(("hosts", "shards", "expected"), [(1, 1, 8), (3, 2, 8), (3, 8, 24), (30, 8, 64)])
def test_default_follows_the_size(hosts, shards, expected):
    assert default_coordinators(hosts, shards) == expected


def test_setting_has_the_range_that_the_catalogue_accepts():
    assert load([], {"PLAIT_COORDINATORS": str(COORDINATORS_MAX)}).coordinators == COORDINATORS_MAX
    for count in (0, COORDINATORS_MAX + 1):
        with pytest.raises(SettingsError, match="--coordinators"):
            load([f"--coordinators={count}"], {})


def test_restart_with_another_count_warns_and_changes_nothing(tmp_path, capsys):
    with running_broker(tmp_path, "--coordinators=3") as node:
        commit_offsets(node)
    assert WARNING not in node.log.read_text()
    with running_broker(tmp_path) as node:
        assert WARNING not in node.log.read_text()
    with running_broker(tmp_path, "--coordinators=20") as node:
        assert "the cluster was created with 3" in node.log.read_text()
        run_cli(node, "cluster", "status")
        assert "3 coordinators" in capsys.readouterr().out
        check_offsets(node)


@pytest.mark.verify
def test_founders_with_different_counts_agree_and_serve_kafka_admin_clients(tmp_path):
    peers = {count: f"127.0.0.1:{free_port()}" for count in (11, 12, 13)}
    initial = "--initial=" + ",".join(peers.values())
    nodes = {
        count: KafkaBroker(tmp_path / str(count), f"--peer={peer}", initial, f"--coordinators={count}")
        for count, peer in peers.items()
    }
    with running(*nodes.values()):
        (chosen,) = {coordinators(node) for node in nodes.values()}
        assert [count for count, node in nodes.items() if WARNING not in node.log.read_text()] == [chosen]
        commit_offsets(nodes[11])
        check_offsets(nodes[12])
        admin = admin_of(nodes[13])
        for deletion in admin.delete_consumer_groups(list(OFFSETS)).values():
            deletion.result()
        assert listed_groups(admin) == []


@pytest.mark.verify
def test_every_founding_shard_coordinates_groups(tmp_path):
    with running_cluster(tmp_path, "--shards=3", "--shard-port-offset=0") as cluster:
        assert coordinators(cluster) == 9
        admin = admin_of(cluster)

        def coordinating_brokers():
            described = admin.describe_consumer_groups([f"group-{number}" for number in range(100)])
            return {group.result().coordinator.id for group in described.values()}

        wait_until(lambda: len(coordinating_brokers()) == 9)


@pytest.mark.verify
@pytest.mark.parametrize(("old_count", "new_count"), [(20, 3), pytest.param(1, 64, marks=pytest.mark.verify)])
@pytest.mark.parametrize("kind", ["directory", "archive"])
def test_restore_into_another_count_keeps_offsets(tmp_path, kind, old_count, new_count):
    folder = tmp_path / "backup"
    place = folder.as_uri() if kind == "archive" else str(folder)
    with running_broker(tmp_path / "old", f"--coordinators={old_count}") as old:
        commit_offsets(old)
        run_cli(old, "backup", place)
    with running_broker(tmp_path / "new", f"--coordinators={new_count}") as new:
        run_cli(new, "restore", place)
        assert coordinators(new) == new_count
        check_offsets(new)
