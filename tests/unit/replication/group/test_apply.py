"""Slow entries are applied in time slices so that other actors can run."""

from __future__ import annotations

from collections.abc import Iterable
from random import Random

import trio
from trio.testing import MockClock

from replication.group.driver import APPLY_NS, Group
from replication.machine.interface import Entry, Proposal
from replication.raft.membership import Membership
from replication.runtime.actor import Host
from tests.sim.environment import sim_environment
from tests.unit.replication.group.test_failed_disk import RecordingMachine
from tests.unit.replication.runtime.test_actor import TrioClock
from tests.unit.replication.storage.world import new_disk, opened

QUICK, SLOW = 1, 2


class SlowMachine(RecordingMachine):
    """Needs the whole time of a turn for a slow entry, and none for others."""

    def __init__(self, clock: MockClock) -> None:
        super().__init__()
        self.turns: list[list[bytes]] = []
        self.all_there = trio.Event()
        self._clock = clock

    def apply(self, entries: Iterable[Entry]) -> None:
        turn: list[bytes] = []
        self.turns.append(turn)
        for entry in entries:
            turn.append(bytes(entry.payload))
            if entry.kind == SLOW:
                self._clock.jump(APPLY_NS / 1e9)
            if entry.payload == b"last":
                self.all_there.set()


async def test_slow_entries_are_applied_in_time_slices_without_skipping(autojump_clock: MockClock) -> None:
    disk = new_disk()
    async with opened(disk) as store, trio.open_nursery() as nursery:
        host = Host(TrioClock(), lambda actor, error: None)
        nursery.start_soon(host.run)
        machine = SlowMachine(autojump_clock)
        tasks = sim_environment(nursery, 1, disk).environment.tasks
        group = Group(host, 1, 1, store.create(1), machine, tasks, Random(1))
        await group.open(Membership({1: 1}))
        await machine.ready.wait()
        machine.turns.clear()
        kinds = {b"a": QUICK, b"b": QUICK, b"c": SLOW, b"d": SLOW, b"e": QUICK, b"last": QUICK}
        group.propose([Proposal(kind, 1, 0, payload) for payload, kind in kinds.items()], group.term)
        await machine.all_there.wait()
        assert machine.turns == [[b"a", b"b", b"c"], [b"d"], [b"e", b"last"]]
        nursery.cancel_scope.cancel()
