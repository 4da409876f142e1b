"""A node starts on a copy of its data directory, or on an empty one."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import anyio
import cbor2
import pytest
import trio

import plait
from node.metadata.emptied_node import MARKER
from node.metadata.identity import read_identity
from node.raft_groups.kept_entries import MAY_BE_CONFIRMED, WERE_CONFIRMED
from plait.broker_process import BrokerProcess
from replication.runtime.real import RealDisk
from replication.storage.store import LOCK
from tests.integration.brokers import READY_LIMIT_S, ended
from tests.integration.cluster.routing_consumers_helpers import arrived
from tests.integration.clusters import NODES, Cluster, free_port, retrying, running_cluster, until
from tests.integration.nodes import batch_of, consume

EARLY = [b"early %d" % number for number in range(3)]
LATE = [b"late %d" % number for number in range(3)]


def folder_of(cluster: Cluster, node: int) -> Path:
    return cluster.folder / f"node-{node}"


def copy_files(copy: Path, data: Path) -> None:
    shutil.rmtree(data)
    shutil.copytree(copy, data)


def restore_blocks(copy: Path, data: Path) -> None:
    """Like a block-level snapshot, this leaves the lock file as it was."""
    for path in set(data.iterdir()) - {data / LOCK}:
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    shutil.copytree(copy, data, dirs_exist_ok=True, ignore=shutil.ignore_patterns(LOCK))


async def publish(cluster: Cluster, values: list[bytes]) -> None:
    leader = await cluster.leader("jobs")
    for value in values:
        await retrying(lambda value=value: leader.broker.publisher.publish("jobs", 0, batch_of(value), "c"))


async def held(cluster: Cluster, count: int) -> list[bytes]:
    inbox, _ = await consume((await cluster.leader("jobs")).broker, "jobs")
    await arrived(inbox, count)
    return inbox.values


async def create_queue(cluster: Cluster) -> None:
    await retrying(lambda: cluster.node(1).broker.admin.create("queue", "jobs", {}))
    await publish(cluster, EARLY)
    await cluster.agreed("jobs")


async def roll_back_node_2(cluster: Cluster, put_back: Callable[[Path, Path], None], has_snapshot: bool) -> None:
    """Leave all nodes down, with LATE confirmed but only on node 1's disk."""
    await create_queue(cluster)
    await cluster.move("jobs", to=1)
    await cluster.agreed("jobs")
    copy = shutil.copytree(folder_of(cluster, 2), cluster.folder / "copy")
    await cluster.kill(3)
    await publish(cluster, LATE)
    if has_snapshot:
        await cluster.log(1, "jobs").snapshot_now()
    await cluster.kill(1)
    await cluster.kill(2)
    put_back(copy, folder_of(cluster, 2))


def is_copy(cluster: Cluster, node: int) -> bool:
    disk = RealDisk(str(folder_of(cluster, node)))
    return read_identity(disk).running_on != disk.stamp(LOCK)


async def problems(cluster: Cluster) -> list[str]:
    return [problem["cause"] for problem in (await cluster.node(1).status.local())["setup"]["problems"]]


@pytest.mark.verify
async def test_copy_of_a_running_node_waits_for_the_node_with_the_confirmed_messages(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await roll_back_node_2(cluster, copy_files, has_snapshot=False)
        cluster.begin(2, 3)
        with trio.move_on_after(2):  # longer than an election timeout
            await cluster.members[3].opened.wait()
        assert cluster.nodes == []
        assert is_copy(cluster, 2), "a restart must not make it the original"
        await cluster.start(1)
        await until(lambda: len(cluster.nodes) == 3)
        assert await held(cluster, 6) == EARLY + LATE
        await until(lambda: not is_copy(cluster, 2))
        assert not (folder_of(cluster, 1) / "diverged").exists()


@pytest.mark.verify
async def test_copies_of_all_killed_nodes_start_together(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await create_queue(cluster)
        await cluster.kill(3)
        await publish(cluster, LATE)
        await cluster.kill(1)
        await cluster.kill(2)
        for node in NODES:
            copy_files(shutil.copytree(folder_of(cluster, node), tmp_path / f"{node}"), folder_of(cluster, node))
        await cluster.start(*NODES)
        assert await held(cluster, 6) == EARLY + LATE
        await until(lambda: not any(is_copy(cluster, node) for node in NODES))


@pytest.mark.verify
async def test_majority_starts_from_a_moved_directory_and_one_with_new_permissions(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await create_queue(cluster)
        await cluster.node(1).close()
        for node in NODES:
            await cluster.kill(node)
        copy_files(shutil.copytree(folder_of(cluster, 1), tmp_path / "moved"), folder_of(cluster, 1))
        os.chmod(folder_of(cluster, 2) / LOCK, 0o660)  # as Kubernetes does for a volume's group
        await cluster.start(1, 2)
        assert await held(cluster, 3) == EARLY


async def test_single_node_starts_on_a_copy(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, nodes=[1]) as cluster:
        await create_queue(cluster)
        copy = shutil.copytree(folder_of(cluster, 1), tmp_path / "copy")
        await cluster.kill(1)
        copy_files(copy, folder_of(cluster, 1))
        await cluster.start(1)
        assert await held(cluster, 3) == EARLY


@pytest.mark.verify
@pytest.mark.parametrize("has_snapshot", [False, True], ids=["in the log", "in a snapshot"])
async def test_confirmed_messages_are_kept_and_reported_after_a_rollback_that_nothing_shows(
    tmp_path: Path, has_snapshot: bool
) -> None:
    async with running_cluster(tmp_path) as cluster:
        await roll_back_node_2(cluster, restore_blocks, has_snapshot)
        await cluster.start(2, 3)
        await publish(cluster, [b"after"])
        group = cluster.replica(2, "jobs").group.group
        await cluster.start(1)
        await cluster.agreed("jobs")
        assert (WERE_CONFIRMED if has_snapshot else MAY_BE_CONFIRMED) in await problems(cluster)
        files = list(folder_of(cluster, 1).glob(f"diverged/group-{group}-*"))
        kept = b"".join(file.read_bytes() for file in files)
        assert all(value in kept for value in LATE)
        if not has_snapshot:
            assert sum(entry["records"] for file in files for entry in cbor2.loads(file.read_bytes())) == len(LATE)


@pytest.mark.verify
async def test_ordinary_failover_keeps_and_reports_nothing(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await create_queue(cluster)
        old = await cluster.move("jobs", to=1)
        await cluster.agreed("jobs")
        group = cluster.replica(1, "jobs").group
        old.peers.send = lambda *_: None
        old.broker.publisher.publish("jobs", 0, batch_of(b"never confirmed"), "other")
        await until(lambda: group.synced_index > group.applied_index)
        await until(lambda: not group.ready)
        await publish(cluster, LATE)
        del old.peers.send
        await cluster.agreed("jobs")
        assert await problems(cluster) == []
        assert not (folder_of(cluster, 1) / "diverged").exists()


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[list[BrokerProcess]]:
    brokers = [BrokerProcess(tmp_path / name) for name in ("first", "second")]
    yield brokers
    for broker in brokers:
        broker.kill()
        broker.check_log()


@pytest.mark.verify
async def test_emptied_first_node_serves_no_second_cluster(pair: list[BrokerProcess], tmp_path: Path) -> None:
    first, second = pair
    native, peer = (f"127.0.0.1:{free_port()}" for _ in range(2))
    usual = "--native", native, "--peer", peer, "--http", "off"
    joining = "--native", f"127.0.0.1:{free_port()}", "--peer", f"127.0.0.1:{free_port()}", "--join", peer
    for broker, flags in ((first, usual), (second, (*joining, "--http", "off"))):
        broker.launch(*flags)
        await anyio.to_thread.run_sync(broker.wait_ready, READY_LIMIT_S)
    async with plait.connect(native) as client:
        await (await client.queue("jobs")).publish(b"job")
    first.kill()
    data = tmp_path / "first/data"
    data.rename(tmp_path / "original")
    first.launch(*usual)
    assert await ended(first.process) != 0
    assert "node 2 of another cluster knows this address as its node 1" in first.log.read_text()
    second.kill()
    first.launch(*usual)  # a supervisor's restart, while nobody calls
    assert await ended(first.process) != 0
    assert f"delete its file {MARKER}" in first.log.read_text().splitlines()[-1]

    shutil.rmtree(data)
    (tmp_path / "original").rename(data)
    first.launch(*usual)
    second.launch(*joining, "--http", "off")
    await anyio.to_thread.run_sync(first.wait_ready, READY_LIMIT_S)
    async with plait.connect(native) as client:
        assert (await (await client.queue("jobs")).backlog()).records == 1
