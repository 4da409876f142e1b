"""Backup and restore with broker processes. The commands run in the test's process."""

from __future__ import annotations

import json
import shutil
import stat

import pytest

from plait.tools.backup.directory.files import CHECKSUMS, FILES, MANIFEST, MESSAGES
from plait.wire.backup.operations import PutPage, ReadBatches, ReadState
from plait.wire.errors import StorageFull
from tests.integration.amqp.broker import wait_until
from tests.integration.backup import scenario
from tests.integration.backup.backup_helpers import FIXTURE, before_operation
from tests.integration.backup.scenario import running_nodes

PASSWORD = "the-new-admin-password"


@pytest.mark.verify
def test_format_1_is_restored_after_an_interruption(tmp_path, cli, monkeypatch):
    def fail():
        raise StorageFull("a node's disk is full")

    with running_nodes(tmp_path / "new", 1) as cluster:
        (node,) = cluster.nodes
        assert "--admin-password-file" in cli("restore", FIXTURE, server=cluster, code=1)
        cli("backup", tmp_path / "empty", server=cluster)
        assert "the cluster was empty" in cli("restore", "--check", tmp_path / "empty")

        partitions = json.loads(cli("restore", "--check", "--json", FIXTURE))["partitions"]
        before_operation(monkeypatch, PutPage, partitions, fail)
        assert "run it again" in cli("restore", FIXTURE, "--allow-anonymous", server=cluster, code=1)
        assert "a restore is incomplete" in cli("cluster", "status", server=cluster)
        assert "incomplete restore" in cli("restore", tmp_path / "empty", server=cluster, code=1)
        assert "incomplete" in cli("backup", tmp_path / "refused", server=cluster, code=1)
        assert "resumed" in cli("restore", FIXTURE, "--allow-anonymous", server=cluster)
        cli("restore", "--resume-expiry", server=cluster)

        assert "not empty" in cli("restore", FIXTURE, "--allow-anonymous", server=cluster, code=1)
        scenario.check(node)
        node.restart_with_logins(PASSWORD)
        scenario.check_users(node)


@pytest.mark.verify
def test_restore_keeps_the_administrators_password(tmp_path, cli):
    with running_nodes(tmp_path / "new", 1) as cluster:
        (node,) = cluster.nodes
        node.restart_with_logins(PASSWORD)
        admin = f"plait://admin:{PASSWORD}@{node.ready['native']}"
        assert "kept the cluster's own user admin" in cli("restore", FIXTURE, server=admin)
        scenario.check_users(node)
        ann = f"plait://ann:ann%27s%20password@{node.ready['native']}"
        assert "administrator permission" in cli("backup", tmp_path / "copy", server=ann, code=1)
        assert not (tmp_path / "copy").exists()

        cli("backup", tmp_path / "copy", server=admin)
        for path in (tmp_path / "copy", *(tmp_path / "copy").iterdir()):
            assert stat.S_IMODE(path.stat().st_mode) & 0o077 == 0
        assert "already holds a backup" in cli("backup", tmp_path / "copy", server=admin, code=1)
        counts = [json.loads(cli("restore", "--check", "--json", each)) for each in (FIXTURE, tmp_path / "copy")]
        assert counts[0]["counts"] == counts[1]["counts"]


def test_queue_deleted_during_the_backup_is_kept(tmp_path, cli, monkeypatch):
    with running_nodes(tmp_path / "old", 1) as cluster, cluster.native() as client:
        exchange = client.exchange("all", "fanout")
        for name in ("recreated", "kept"):
            client.queue(name, partitions=2).publish(b"x")
            exchange.bind(name)
        client.queue("temporary", exclusive=True)
        exchange.bind("temporary")

        def recreate():
            client.delete("recreated")
            client.queue("recreated", partitions=2)

        before_operation(monkeypatch, ReadState, 1, recreate)
        counts = json.loads(cli("backup", tmp_path / "copy", "--json", server=cluster))["counts"]
        assert counts == {"exchange": 1} | dict.fromkeys(("queue", "binding", "message"), 2)


@pytest.mark.parametrize("name", [*FILES, CHECKSUMS])
@pytest.mark.parametrize("damage", ["flip", "truncate", "delete"])
def test_damaged_backup_is_refused_before_connecting(tmp_path, cli, monkeypatch, name, damage):
    monkeypatch.delattr("plait.cli.common.backups.with_client")
    path = shutil.copytree(FIXTURE, tmp_path / "copy") / name
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data if damage == "flip" else data[: len(data) // 2])
    if damage == "delete":
        path.unlink()
    error = cli("restore", path.parent, code=1)
    assert name in error
    assert "[backup_invalid]" in error


def test_newer_format_is_refused(tmp_path, cli):
    (tmp_path / MANIFEST).write_text('{"format": 2}')
    assert "upgrade Plait" in cli("restore", "--check", tmp_path, code=1)


@pytest.mark.verify
@pytest.mark.parametrize(("old_nodes", "new_nodes"), [(3, 1), (1, 3)])
def test_restore_runbook(tmp_path, cli, old_nodes, new_nodes):
    with running_nodes(tmp_path / "old", old_nodes) as cluster:
        scenario.populate(cluster.nodes[0])
        message_id = scenario.populate_aws(cluster.nodes[0])
        cli("backup", tmp_path / "copy", server=cluster)
    assert "verified" in cli("restore", "--check", tmp_path / "copy")
    with running_nodes(tmp_path / "new", new_nodes) as cluster:
        cli("restore", tmp_path / "copy", server=cluster)
        cli("restore", "--resume-expiry", server=cluster)
        for node in cluster.nodes:
            node.kill()
            node.launch()
        for node in cluster.nodes:
            node.wait_ready()
        scenario.check(cluster.nodes[-1])
        scenario.check_aws(cluster.nodes[-1], message_id)


@pytest.mark.verify
def test_backup_and_restore_survive_a_leader_kill(tmp_path, cli, monkeypatch):
    values = [b"%01000d" % number for number in range(6_000)]
    with running_nodes(tmp_path / "old", 3) as cluster:
        with cluster.native() as client:
            client.topic("events").publish_many(values)
        before_operation(monkeypatch, ReadBatches, 3, cluster.leader("events").kill)
        cli("backup", tmp_path / "copy", server=cluster)
        assert sum(node.is_running for node in cluster.nodes) == 2
    assert (tmp_path / "copy" / MESSAGES).stat().st_size < 7_000_000
    with running_nodes(tmp_path / "new", 3) as cluster:
        before_operation(monkeypatch, PutPage, 3, lambda: cluster.leader("events").kill())
        cli("restore", tmp_path / "copy", server=cluster)
        assert sum(node.is_running for node in cluster.nodes) == 2
        with cluster.native() as client:
            assert [message.value for message in client.topic("events").read(to_end=True)] == values


@pytest.mark.verify
def test_messages_that_expired_since_the_backup_are_dead_lettered(tmp_path, cli):
    with running_nodes(tmp_path / "old", 1) as cluster, cluster.native() as client:
        client.queue("failed", dead_letter="jobs").publish(b"earlier")
        jobs = client.queue("jobs", dead_letter="failed", expired="dead-letter")
        jobs.publish(b"expires", ttl_s=2)
        cli("backup", tmp_path / "copy", server=cluster)
        wait_until(lambda: not jobs.backlog().records)
    with running_nodes(tmp_path / "new", 1) as cluster, cluster.native() as client:
        assert "nothing expires in failed, jobs" in cli("restore", tmp_path / "copy", server=cluster)
        assert client.queue("jobs").backlog().records == 1
        cli("restore", "--resume-expiry", server=cluster)
        wait_until(lambda: not client.queue("jobs").backlog().records)
        wait_until(lambda: client.queue("failed").backlog().records >= 2)
        assert {each.value for each in client.queue("failed").receive()} == {b"earlier", b"expires"}
