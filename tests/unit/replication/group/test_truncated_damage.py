"""Damage in entries that a later leader has truncated is none any more."""

from __future__ import annotations

import trio
from trio.testing import MockClock

from replication.group.driver import Group
from replication.machine.interface import Entry
from replication.raft.messages import Append, AppendAnswer, Message
from replication.storage.damage import Damage
from tests.unit.replication.group.test_fenced_replicas import Links, replica

ROTTEN = Damage("segment", 0, "it has rotted", 4, 4, lost=False, hidden=False)


class Heard(Links):
    """What the others are told."""

    def __init__(self) -> None:
        super().__init__()
        self.answers: list[AppendAnswer] = []

    def send(self, group_id: int, node_id: int, message: Message) -> None:
        if isinstance(message, AppendAnswer):
            self.answers.append(message)


async def _append(group: Group, leader: int, previous: int, count: int) -> None:
    """The leader of the term that has its number appends entries behind those of the first."""
    entries = [Entry(previous + 1 + at, leader, 1, previous + at, 1, b"") for at in range(count)]
    group.receive(leader, Append(leader, 1, leader, previous, min(previous, 2), entries, 1, 1))
    await trio.sleep(0.05)


async def test_a_replica_whose_damage_was_truncated_says_that_it_is_whole(autojump_clock: MockClock) -> None:
    links = Heard()
    async with replica(links) as (store, group, _):
        await _append(group, 2, 1, 4)
        store.log(1).record_damage(ROTTEN)
        await trio.sleep(0.05)
        assert links.answers[-1].damaged
        await _append(group, 3, 2, 1)
        assert store.log(1).last_index == 3
        assert not links.answers[-1].damaged


async def test_damage_that_is_truncated_in_the_moment_in_which_it_is_found_is_none(
    autojump_clock: MockClock,
) -> None:
    links = Heard()
    async with replica(links) as (store, group, _):
        await _append(group, 2, 1, 4)
        group.receive(3, Append(3, 1, 3, 2, 2, [Entry(3, 3, 1, 2, 1, b"")], 1, 1))
        store.log(1).record_damage(ROTTEN)
        await trio.sleep(0.05)
        assert store.log(1).last_index == 3
        assert not links.answers[-1].damaged
