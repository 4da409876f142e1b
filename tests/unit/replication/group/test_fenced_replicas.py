"""A fenced replica releases its resources and does not affect the rest of its node."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from random import Random

import trio
from trio.testing import MockClock

from replication.group.driver import Group
from replication.machine.interface import PrepareRestore
from replication.raft.membership import Membership
from replication.raft.messages import Append, Lost, Message, SnapshotOffer
from replication.runtime.actor import Host
from replication.storage.log import GroupLog
from replication.storage.store import Store
from tests.sim.environment import sim_environment
from tests.unit.replication.group.test_failed_disk import RecordingMachine
from tests.unit.replication.runtime.test_actor import TrioClock
from tests.unit.replication.storage.world import append, batch, new_disk, opened

THREE = Membership({1: 1, 2: 2, 3: 3})


class Links:
    """Links to nodes that hear nothing, and the places of those that campaign."""

    has_withdrawn = False

    def __init__(self) -> None:
        self.places: set[int] = set()
        self.campaigned = trio.Event()

    def send(self, group_id: int, node_id: int, message: Message) -> None:
        """See Links."""

    def is_slow(self, node_id: int, since_ns: int) -> bool:
        return False

    def on_quiesced(self, group: int, term: int, leader_node: int, follower_nodes: Iterable[int]) -> None:
        """See Links."""

    def on_woken(self, group: int) -> None:
        """See Links."""

    def may_campaign(self, group: int, turn: Callable[[], None], urgent: bool) -> bool:
        self.places.add(group)
        self.campaigned.set()
        return True

    def end_campaign(self, group: int) -> None:
        self.places.discard(group)


class UnreadableSnapshots:
    """Snapshots of a version that is not known here."""

    async def fetch(
        self,
        log: GroupLog,
        node_id: int,
        offer: SnapshotOffer,
        agreed_index: int,
        prepare: PrepareRestore,
    ) -> tuple[int, bytes]:
        state = b"of another version"
        install = log.begin_install(offer.index, offer.index_term, agreed_index)
        await install.commit(state, None, 0, await prepare(offer.index, state))
        return offer.index, state


@asynccontextmanager
async def replica(
    links: Links, store: Store | None = None
) -> AsyncIterator[tuple[Store, Group, RecordingMachine]]:
    """Replica 1 of group 1; with that store it is there already."""
    if store is None:
        async with opened(new_disk()) as store:
            store.create(1)
            async with replica(links, store) as found:
                yield found
        return
    async with trio.open_nursery() as nursery:
        host = Host(TrioClock(), lambda actor, error: None)
        nursery.start_soon(host.run)
        machine = RecordingMachine()
        tasks = sim_environment(nursery, 1, new_disk()).environment.tasks
        group = Group(host, 1, 1, store.log(1), machine, tasks, Random(1), links, UnreadableSnapshots())
        await group.open(THREE)
        yield store, group, machine
        nursery.cancel_scope.cancel()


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
