"""Repair of corrupt or missing files from other replicas."""

from __future__ import annotations

from pathlib import Path

import pytest

from node.node import NodeSettings
from plait.wire.batch import read_header
from plait.wire.errors import StorageDamaged
from replication.storage import snapshots
from replication.storage.log import GroupLog
from replication.storage.snapshot_install import SnapshotInstall
from replication.storage.store import StorageSettings
from tests.integration.clusters import NODES, Cluster, retrying, running_cluster, until
from tests.integration.nodes import batch_of, consume, running_node
from tests.integration.single_node.node_helpers import read_all
from tests.sampling import sampled

pytestmark = pytest.mark.slow

SMALL = StorageSettings(wal_file_bytes=1 << 20, janitor_interval_ms=100)
"""Files so small that a few megabytes leave some of each kind."""
RECORD_BYTES = 100_000
RECORDS = 40


def value_of(number: int) -> bytes:
    return (b"%d " % number).ljust(RECORD_BYTES, b"%d" % (number % 10))


async def fill(cluster: Cluster, kind: str = "topic") -> int:
    """Publish until every node has segments and a snapshot, then return a follower."""
    await retrying(lambda: cluster.node(1).broker.admin.create(kind, "events", {}))
    leader = await cluster.leader("events")
    for number in range(RECORDS):
        await leader.broker.publisher.publish("events", 0, batch_of(value_of(number)), "c").wait()
    follower_id = next(node_id for node_id in NODES if cluster.node(node_id) is not leader)
    await cluster.agreed("events")
    await until(lambda: log_of(cluster, follower_id).snapshot_index > RECORDS // 2)
    return follower_id


def log_of(cluster: Cluster, node_id: int) -> GroupLog:
    return cluster.log(node_id, "events")


def brought(cluster: Cluster, node_id: int) -> bool:
    """Check for a received snapshot, because the damage itself may already be repaired."""
    return cluster.node(node_id).groups.snapshots.counters.received > 0


def rot(path: Path, *positions: int) -> None:
    """Change a byte at each of these positions."""
    data = bytearray(path.read_bytes())
    for position in positions:
        data[position] ^= 0x55
    path.write_bytes(data)


async def test_wal_files_become_segments_in_a_new_cluster(tmp_path):
    async with running_cluster(tmp_path, SMALL) as cluster:
        log = log_of(cluster, await fill(cluster))
        assert any(section.wal_bytes for section in log.sections)


async def test_wal_files_become_segments_after_a_restart(tmp_path):
    settings = NodeSettings(storage=SMALL)
    async with running_node(tmp_path, settings) as node:
        await node.broker.admin.create("topic", "events", {}).wait()
    async with running_node(tmp_path, settings) as node:
        for number in range(RECORDS):
            await node.broker.publisher.publish("events", 0, batch_of(value_of(number)), "c").wait()
        await node.store.flush()
        assert any(
            section.wal_bytes for group in node.store.groups() for section in node.store.log(group).sections
        )


@pytest.mark.verify
async def test_corrupt_entries_are_repaired_from_replicas(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, SMALL) as cluster:
        rotten_id = await fill(cluster)
        await cluster.kill(rotten_id)
        for path in sorted((cluster.folder / f"node-{rotten_id}").rglob("*.seg")):
            rot(path, *range(path.stat().st_size // 2, path.stat().st_size - 2 * RECORD_BYTES, RECORD_BYTES))
        await cluster.start(rotten_id)
        await until(lambda: cluster.has(rotten_id, "events"))
        await cluster.node(rotten_id).store.scrub(log_of(cluster, rotten_id).group)
        await until(lambda: brought(cluster, rotten_id))
        await mended(cluster, rotten_id)


@pytest.mark.verify
async def test_corrupt_snapshot_is_repaired_from_replicas(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, SMALL) as cluster:
        rotten_id = await fill(cluster)
        log = log_of(cluster, rotten_id)
        await cluster.kill(rotten_id)
        row = log.snapshot_row  # use the latest: another may have been written since
        assert row is not None
        path = cluster.folder / f"node-{rotten_id}" / snapshots.file_name(row.number)
        rot(path, row.state_position)
        await cluster.start(rotten_id)
        await until(lambda: cluster.has(rotten_id, "events") and brought(cluster, rotten_id))
        await mended(cluster, rotten_id)


@pytest.mark.verify
async def test_missing_segment_is_repaired_from_replicas(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, SMALL) as cluster:
        node_id = await fill(cluster)
        await cluster.node(node_id).store.flush()
        await cluster.kill(node_id)
        min((cluster.folder / f"node-{node_id}").rglob("*.seg")).unlink()
        await cluster.start(node_id)
        await until(lambda: cluster.has(node_id, "events") and brought(cluster, node_id))
        await mended(cluster, node_id)


async def corrupt_first_record(cluster: Cluster, node_id: int) -> None:
    await cluster.node(node_id).store.flush()
    path = min((cluster.folder / f"node-{node_id}").rglob("*.seg"))
    rot(path, path.read_bytes().index(value_of(0)))


@pytest.mark.verify
@pytest.mark.parametrize("kind", ["topic", "queue"])
async def test_readers_do_not_see_damage_on_the_leader(tmp_path: Path, kind: str) -> None:
    async with running_cluster(tmp_path, SMALL) as cluster:
        await fill(cluster, kind)
        leader = await cluster.leader("events")
        await corrupt_first_record(cluster, leader.node_id)
        expected = [value_of(number) for number in range(RECORDS)]
        if kind == "topic":
            assert await read_all(leader.broker, "events") == expected
        else:
            inbox, _ = await consume(leader.broker, "events")
            await until(lambda: len(set(inbox.values)) == RECORDS or inbox.error is not None)
            assert inbox.error is None
            assert set(inbox.values) == set(expected)


async def leave_hole(cluster: Cluster, node_id: int, monkeypatch, offset: int) -> None:
    """Rebuild a follower from a transfer that leaves out one record, as a leader of 0.4.0 could."""
    add = SnapshotInstall.add

    async def add_with_hole(install, entries):
        await add(install, [entry for entry in entries if entry.base_offset != offset])

    with monkeypatch.context() as transfer:
        transfer.setattr(SnapshotInstall, "add", add_with_hole)
        log = log_of(cluster, node_id)
        log.mark_diverged(log.last_index)
        await until(lambda: brought(cluster, node_id) and log.damage is None)
    await cluster.agreed("events")


@pytest.mark.verify
@pytest.mark.parametrize("offset", sampled([0, 5], quick=[5]))
@pytest.mark.parametrize("kind", sampled(["topic", "queue"], quick=["topic"]))
async def test_a_leader_that_lacks_a_record_is_repaired_and_skips_nothing(tmp_path, monkeypatch, kind, offset):
    async with running_cluster(tmp_path, SMALL) as cluster:
        node_id = await fill(cluster, kind)
        await leave_hole(cluster, node_id, monkeypatch, offset)
        counters = cluster.node(node_id).groups.snapshots.counters
        received = counters.received  # a follower that lagged has had more than one
        await cluster.move("events", node_id)
        broker = cluster.node(node_id).broker
        expected = [value_of(number) for number in range(RECORDS)]
        if kind == "topic":
            assert await read_all(broker, "events") == expected
            await mended(cluster, node_id)
        else:
            inbox, _ = await consume(broker, "events")
            await until(lambda: len(set(inbox.values)) == RECORDS or inbox.error is not None)
            assert inbox.error is None
            assert set(inbox.values) == set(expected)
        await until(lambda: counters.received > received)


@pytest.mark.verify
async def test_a_follower_that_lacks_a_record_sends_its_reader_to_the_leader(tmp_path, monkeypatch):
    async with running_cluster(tmp_path, SMALL) as cluster:
        node_id = await fill(cluster)
        await leave_hole(cluster, node_id, monkeypatch, offset=5)
        reader = cluster.node(node_id).broker.reader
        offsets, offset = [], 0
        while offset < RECORDS:
            fetched = await reader.fetch("events", 0, offset, 8 << 20, 0, nearest=True).wait()
            offsets += [read_header(batch).base_offset for batch in fetched.batches]
            offset = fetched.next_offset
        assert offsets == list(range(RECORDS))


@pytest.mark.verify
async def test_a_leader_that_lacks_a_record_does_not_pass_the_hole_on(tmp_path, monkeypatch):
    async with running_cluster(tmp_path, SMALL) as cluster:
        node_id = await fill(cluster)
        await leave_hole(cluster, node_id, monkeypatch, offset=5)
        await cluster.move("events", node_id)
        with pytest.raises(StorageDamaged, match="the message at offset 5 is missing"):
            await log_of(cluster, node_id).read_live_chunk(5, 1 << 20)
        await mended(cluster, node_id)


@pytest.mark.verify
async def test_nearest_read_on_a_damaged_follower_goes_to_the_leader(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, SMALL) as cluster:
        node_id = await fill(cluster)
        await corrupt_first_record(cluster, node_id)
        fetched = await cluster.node(node_id).broker.reader.fetch("events", 0, 0, 1, 0, nearest=True).wait()
        assert value_of(0) in bytes(fetched.batches[0])
        await mended(cluster, node_id)


@pytest.mark.verify
async def test_damage_on_every_replica_is_reported(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, SMALL) as cluster:
        await fill(cluster)
        for node_id in NODES:
            await corrupt_first_record(cluster, node_id)
        with pytest.raises(StorageDamaged):
            await retrying(lambda: cluster.node(1).broker.reader.fetch("events", 0, 0, 1, 0))


async def mended(cluster: Cluster, node_id: int) -> None:
    """Check that the repaired node has all records and serves them as leader."""
    await until(lambda: log_of(cluster, node_id).damage is None)
    await cluster.agreed("events")
    leader = await cluster.leader("events")
    if leader is not cluster.node(node_id):
        await cluster.move("events", node_id)
    await until(lambda: cluster.replica(node_id, "events").failure is None)
    found = await read_all(cluster.node(node_id).broker, "events")
    assert found == [value_of(number) for number in range(RECORDS)]
