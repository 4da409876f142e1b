"""How backup and restore fail: before they write where possible, and with one instruction."""

from __future__ import annotations

import json
import os
import shutil
import signal

import pytest
import trio
from confluent_kafka import TopicPartition

import plait
from plait.tools.backup.directory import create
from plait.tools.backup.directory.files import (
    CHECKSUMS,
    MANIFEST,
    OFFSETS,
    BackupInvalid,
    new_backup,
    read_entries,
)
from plait.tools.backup.restore.loader import Loader
from plait.wire.backup.operations import PrepareImport, PutTopic
from tests.integration.amqp.broker import wait_until
from tests.integration.backup.backup_helpers import FIXTURE, before_call, before_operation
from tests.integration.backup.scenario import Node, running_nodes
from tests.integration.kafka.broker import running
from tests.sampling import sampled


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("source") / "nodes", 1) as cluster, cluster.native() as client:
        client.queue("jobs").publish(b"old")
        yield cluster


@pytest.mark.verify
def test_record_limit_is_checked_before_writing(tmp_path, cli, source):
    with source.native() as client:
        client.queue("large").publish(os.urandom(12 << 20))
        cli("backup", tmp_path / "message", server=source)
        client.delete("large")
        client.queue("wide", max_record_bytes=3 << 20)
        cli("backup", tmp_path / "setting", server=source)
        client.delete("wide")
    with running(node := Node(tmp_path / "new", "--max-record-bytes", "1MiB")):
        for name, queue, size in (("message", "'large'", "12MiB"), ("setting", "'wide'", "3MiB")):
            assert f"needs --max-record-bytes {size}" in cli("restore", "--check", tmp_path / name)
            error = cli("restore", tmp_path / name, server=node.ready["native"], code=1)
            assert queue in error
            assert f"nothing was written: restart every node with --max-record-bytes {size}" in error
        with node.native() as client:
            assert not client.list()
        node.kill()
        node.flags[node.flags.index("1MiB")] = "12MiB"
        node.start()
        cli("restore", tmp_path / "message", server=node.ready["native"])
        with node.native() as client:
            assert [len(each.value) for each in client.queue("large").receive()] == [12 << 20]


@pytest.mark.verify
def test_early_clients_cannot_wreck_a_restore(tmp_path, cli, source, monkeypatch):
    cli("backup", tmp_path / "copy", server=source)
    with running_nodes(tmp_path / "new", 1) as cluster, cluster.native() as client:
        before_operation(monkeypatch, PutTopic, 1, lambda: client.queue("jobs", partitions=2))
        error = cli("restore", tmp_path / "copy", server=cluster, code=1)
        assert "a client created queue 'jobs' with other settings" in error
        assert "resume" not in error
        client.delete("jobs")

        before_operation(monkeypatch, PrepareImport, 1, lambda: client.delete("jobs"))
        assert "a client may have deleted it" in cli("restore", tmp_path / "copy", server=cluster, code=1)

        def publish():
            with cluster.native(deadline_s=1) as early:
                assert not early.queue("jobs").receive(wait_s=0)
                with pytest.raises(plait.PlaitError, match="being restored"):
                    early.queue("jobs").publish(b"early")

        original = Loader.put_messages

        async def after_publish(*arguments):
            await trio.to_thread.run_sync(publish)
            await original(*arguments)

        monkeypatch.setattr(Loader, "put_messages", after_publish)
        assert "nothing expires in" in cli("restore", tmp_path / "copy", server=cluster)
        client.queue("other").publish(b"accepted")
        assert [each.value for each in client.queue("jobs").receive()] == [b"old"]
        with pytest.raises(plait.NameInvalid, match="reserved"):
            client.topic("restore-in-progress-0123456789abcdef")


@pytest.mark.parametrize("name", sampled(["SIGINT", "SIGTERM", "SIGHUP"], quick=["SIGTERM"]))
def test_signal_removes_the_partial_backup(tmp_path, cli, source, monkeypatch, name):
    async def interrupted(*arguments):
        signal.raise_signal(getattr(signal, name))
        await trio.sleep_forever()

    monkeypatch.setattr(create, "_copy_partition", interrupted)
    previous = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup
    try:
        assert "no files were kept" in cli("backup", tmp_path / "copy", server=source, code=130)
    finally:
        signal.signal(signal.SIGHUP, previous)
    assert not (tmp_path / "copy").exists()


def test_write_failure_names_the_directory(tmp_path, cli, source):
    (tmp_path / "file").touch()
    assert f"cannot write to {tmp_path}/file/copy" in cli("backup", tmp_path / "file/copy", server=source, code=1)


def test_auto_delete_exchanges_go_with_their_exclusive_queue(tmp_path, cli, source):
    with source.nodes[0].amqp() as connection:
        channel = connection.channel()
        for name in ("outer", "inner", "never-bound"):
            channel.exchange_declare(name, "fanout", auto_delete=True)
        channel.queue_declare("mine", exclusive=True)
        channel.queue_bind("mine", "inner")
        channel.exchange_bind("inner", "outer")
        counts = json.loads(cli("backup", tmp_path / "copy", "--json", server=source))["counts"]
    assert counts == {"queue": 1, "exchange": 1, "message": 1}


@pytest.mark.parametrize(("name", "advice"), [(MANIFEST, "partial backup"), ("notes", "such as")])
def test_used_directory_is_explained(tmp_path, name, advice):
    (tmp_path / "lost+found").mkdir()
    (tmp_path / name).touch()
    with pytest.raises(BackupInvalid, match=advice), new_backup(tmp_path):
        pass
    (tmp_path / name).unlink()
    with new_backup(tmp_path):
        assert (tmp_path / MANIFEST).exists()


def test_wrong_path_is_explained(tmp_path, cli):
    copy = shutil.copytree(FIXTURE, tmp_path / "copy")
    (tmp_path / "copy.tgz").touch()
    assert "does not exist" in cli("restore", "--check", tmp_path / "typo", code=1)
    assert "unpack it" in cli("restore", "--check", tmp_path / "copy.tgz", code=1)
    assert f"in it: {copy}" in cli("restore", "--check", tmp_path, code=1)
    (copy / CHECKSUMS).write_text((copy / CHECKSUMS).read_text().replace("  ", "  ./"))
    assert "verified" in cli("restore", "--check", copy)
    (copy / CHECKSUMS).write_text("")
    assert f"{CHECKSUMS} has no line" in cli("restore", "--check", copy, code=1)


@pytest.mark.parametrize("command", ["backup", "restore"])
def test_namespace_is_not_offered(tmp_path, cli, command):
    assert "--namespace" not in cli(command, "--help")
    assert "covers all namespaces" in cli(command, tmp_path, "--namespace", "shop", code=2)


@pytest.mark.verify
def test_unavailable_partition_is_named_and_can_be_skipped(tmp_path, cli):
    with running_nodes(tmp_path / "old", 3) as cluster:
        with cluster.native() as client:
            topic = client.topic("events", partitions=3, replicas=1)
            for number in range(3):
                topic.publish(b"x", partition=number)
        with cluster.nodes[0].kafka_consumer() as consumer:
            consumer.commit(offsets=[TopicPartition("events", each, 1) for each in range(3)], asynchronous=False)
        lost = cluster.leader("events", 1)
        lost.kill()
        with cluster.native() as client:
            wait_until(lambda: client.diagnose("events"))
            assert "plait recover" not in str(client.diagnose("events"))
            with client.topic("events").subscribe("late", from_="end"):
                pass  # commits a pending start in partition 1
        error = cli("backup", tmp_path / "copy", server=cluster, code=3)
        assert f"partition 1 of 'events' [down: node {lost.node_id} " in error
        assert "--skip-unavailable" in error
        assert "lacks the messages" in cli("backup", tmp_path / "copy", "--skip-unavailable", server=cluster)
        with cluster.native() as client:  # the advice for a lost partition
            client.delete("events")
            client.topic("events", replicas=1).publish(b"x")
    with running_nodes(tmp_path / "new", 1) as cluster:
        output = cli("restore", tmp_path / "copy", server=cluster)
        assert "2 messages" in output
        assert "lacks the messages of partition 1 of 'events'" in output
        with cluster.nodes[0].kafka_consumer() as consumer:
            found = consumer.committed([TopicPartition("events", each) for each in range(3)], timeout=30)
        assert [each.offset for each in found] == [1, 0, 1]
        with cluster.native() as client:
            topic = client.topic("events")
            topic.publish(b"while closed", partition=1)
            with topic.subscribe("late", from_="end") as reader:
                assert reader.lag() == {0: 0, 1: 1, 2: 0}


@pytest.mark.verify
def test_lost_majority_is_named(tmp_path, cli):
    with running_nodes(tmp_path / "old", 3) as cluster:
        for node in cluster.nodes[1:]:
            node.kill()
        error = cli("backup", tmp_path / "copy", "--skip-unavailable", server=cluster, code=3)
        assert "cannot skip definitions" in error
        assert all(f"node {node.node_id} (" in error for node in cluster.nodes[1:])


@pytest.mark.verify
def test_partition_that_fails_during_the_backup_is_skipped(tmp_path, cli, monkeypatch):
    with running_nodes(tmp_path / "old", 3) as cluster:
        with cluster.native() as client:
            client.queue("jobs", partitions=3, replicas=1)
        lost = cluster.leader("jobs", 1)
        before_call(monkeypatch, create, "_copy_partition", 2, lost.kill)
        output = cli("backup", tmp_path / "copy", "--skip-unavailable", server=cluster)
        assert f"partition 1 of 'jobs' [down: node {lost.node_id} " in output


@pytest.mark.verify
def test_early_kafka_group_is_named(tmp_path, cli, monkeypatch):
    arguments = "restore", FIXTURE, "--allow-anonymous"
    with running_nodes(tmp_path / "new", 1) as cluster:
        with cluster.nodes[0].kafka_consumer() as consumer:

            def join():
                entries = read_entries(FIXTURE, OFFSETS)
                consumer.subscribe([each.topic for each in entries if each.group == "billing"])
                wait_until(lambda: (consumer.poll(0.1), consumer.assignment())[1])

            before_call(monkeypatch, Loader, "put_messages", 1, join)
            assert "group 'billing' has active consumers" in cli(*arguments, server=cluster, code=1)
        assert "resumed" in cli(*arguments, server=cluster)
