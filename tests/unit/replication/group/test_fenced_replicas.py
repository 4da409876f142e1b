"""A fenced replica releases its resources and does not affect the rest of its node."""

from __future__ import annotations

from trio.testing import MockClock

from replication.raft.messages import Append, Lost, SnapshotOffer
from tests.unit.replication.group.fenced_replicas_helpers import Links, replica
from tests.unit.replication.storage.world import append, batch, new_disk, opened


async def test_unreadable_snapshot_stops_only_its_replica(
    autojump_clock: MockClock,
) -> None:
    async with replica(Links()) as (store, group, machine):
        group.receive(2, SnapshotOffer(2, 1, 3, 50, 3, 1))
        await machine.fenced.wait()
        assert "snapshot at 50" in group.failure
        other = store.create(2)
        await append(other, [batch(1)])
        await other.snapshot_now()  # the flushes go on


async def test_replica_with_unreadable_snapshot_reports_no_live_ranges(
    autojump_clock: MockClock,
) -> None:
    async with opened(new_disk()) as store:
        install = store.create(1).begin_install(50, 3, 0)
        await install.commit(b"of another version", None, 0)
        async with replica(Links(), store) as (_, group, machine):
            await machine.fenced.wait()
            group.release()
            assert store.log(1).live is None, "a newer version of this node will need all of it"


async def test_lost_replica_reports_itself_for_replacement(
    autojump_clock: MockClock,
) -> None:
    async with replica(Links()) as (_, group, machine):
        group.receive(2, Append(2, 1, 3, 1, 1, [], 1, 1))
        group.receive(2, Lost(2, 1, 3, 40))
        await machine.fenced.wait()
        assert group.lost


async def test_stopped_replica_releases_its_campaign_slot(
    autojump_clock: MockClock,
) -> None:
    links = Links()
    async with replica(links) as (_, group, _machine):
        await links.campaigned.wait()
        assert links.places == {1}
        group.fence("for a test")
        assert links.places == set()
