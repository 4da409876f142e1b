"""Operators work by host: changing the shard count, draining, removing, backup and recovery."""

from __future__ import annotations

import json
import os
import shutil

import pytest

from plait.broker_process import environment
from tests.integration.cli.command_line import run_cli
from tests.integration.clusters import WAIT_S
from tests.integration.shards.hosts import until


def cli(host, *arguments, code=0):
    env = environment({"PLAIT_SERVER": host.native})
    done = run_cli(list(map(str, arguments)), stdin=b"", env=env, cwd=host.data.parent, timeout_s=WAIT_S)
    assert done.returncode == code, done.stderr
    return (done.stdout + done.stderr).decode()


@pytest.mark.verify
def test_a_data_directory_gains_shards_and_gives_them_up(new_host):
    host = new_host().start(1)
    values, left_over = host.fill("events", 60, partitions=6), host.data.parent / "left-over"
    for count in (3, 2, 1):
        host.stop()
        if count == 2:
            shutil.copytree(host.data / "shards/2", left_over)
        if count == 1:  # as if the host had crashed before it deleted the removed shard
            left_over.rename(host.data / "shards/2")
        host.start(count)
        until(lambda: sorted(os.listdir(host.data / "shards")) == [str(n) for n in range(1, count)])  # noqa: B023 - called at once
        until(lambda: len(set(host.leaders("events")) - {0, None}) == count)  # noqa: B023 - called at once
        assert host.read("events") == values
    host.stop()
    assert "shards" not in host.start(1).ready
    assert "shards" not in host.status()["nodes"][0]
    assert host.read("events") == values


@pytest.mark.verify
def test_a_missing_directory_is_refused_if_it_had_the_only_copy(new_host):
    host = new_host().start(2)
    values = host.fill("events", 20)
    host.stop()
    (host.data / "shards/1").rename(host.data.parent / "away")
    assert [host.refuses(1), host.refuses(2)] == [1, 1]
    errors = [line for line in host.log.splitlines() if line.startswith("plait:")]
    assert ["shard 1 of host 1 has the only replica of some partitions" in line for line in errors] == [True] * 2
    shutil.rmtree(host.data / "shards/1")
    (host.data.parent / "away").rename(host.data / "shards/1")
    assert host.start(2).read("events") == values
    host.stop()
    for name in ("node.a", "node.b"):
        (host.data / name).unlink()
    assert host.refuses(2) == 1
    assert "lacks the files of the first one" in host.log
    cli(host, "recover", "--data", host.data, "--yes")
    assert host.start(2).read("events") == values


@pytest.mark.verify
def test_recover_includes_the_shards_and_reports_a_missing_one(new_host):
    host = new_host().start(3)
    values = host.fill("events", 30, partitions=3)
    assert "is in use" in cli(host, "recover", "--data", host.data, code=1)
    host.stop()
    assert "undamaged one-node cluster" in cli(host, "recover", "--data", host.data)
    assert "belongs to one shard" in cli(host, "recover", "--data", host.data / "shards/1", code=1)
    shutil.rmtree(host.data / "shards/2")
    report = json.loads(cli(host, "recover", "--data", host.data, "--yes", "--json"))
    assert "Shard 2 of this node is missing." in report["warnings"]
    assert [len(each["missing_partitions"]) for each in report["topics"]] == [1]
    assert (host.data / "before-recovery-1/shards/1/wal").exists()
    kept = host.start(3).read("events")
    assert len(kept) == 20
    assert set(kept) < set(values)


def test_lists_have_the_figures_of_every_shard(new_host):
    host = new_host().start(2)
    with host.connect() as client:
        for number in range(4):
            client.queue(f"jobs-{number}", partitions=1 + number % 2).publish(b"job")
    rows = [line.split() for line in cli(host, "queue", "list").splitlines()]
    assert [row[rows[0].index("BACKLOG")] for row in rows[1:]] == ["1"] * 4


@pytest.mark.verify
def test_a_backup_of_shards_restores_to_another_count(new_host, tmp_path):
    source, target = new_host().start(2), new_host().start(3)
    values = source.fill("events", 30)
    cli(source, "backup", tmp_path / "backup")
    cli(target, "restore", tmp_path / "backup")
    assert target.read("events") == values


@pytest.mark.verify
def test_hosts_are_drained_removed_and_recovered_as_a_whole(new_host):
    hosts = first, second, third, fourth = [new_host() for _ in range(4)]
    for host in hosts[:3]:
        host.launch(2, "--initial", ",".join(each.peer for each in hosts[:3]))
    for host in hosts[:3]:
        host.wait_ready()
    values = first.fill("events", 60, partitions=6)
    fourth.start(2, "--join", first.peer)
    assert [len(node["shards"]) for node in first.status()["nodes"]] == [2] * 4

    shard = third.ready["shards"][1]["node_id"]
    assert "applies to all of node 3" in cli(first, "node", "drain", shard, "--wait")
    assert {3, shard}.isdisjoint(first.leaders("events"))
    cli(first, "node", "remove", 3, "--wait")
    assert third.process.wait(WAIT_S) == 0

    second.stop()
    shutil.rmtree(second.data / "shards/1")  # its replicas are rebuilt from the other hosts
    second.start(2)
    until(lambda: not (s := first.status())["unhealthy"] and [len(n["shards"]) for n in s["nodes"]] == [2] * 3)

    for host in (first, second, fourth):
        host.kill()
    report = json.loads(cli(second, "recover", "--data", second.data, "--yes", "--json"))
    assert len(report["removed_nodes"]) == 2
    assert second.start(2).read("events") == values
