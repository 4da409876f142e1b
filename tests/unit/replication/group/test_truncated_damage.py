"""Truncation by a later leader clears damage in the truncated entries."""

from __future__ import annotations

import trio
from trio.testing import MockClock

from replication.group.driver import Group
from replication.machine.interface import Entry
from replication.raft.messages import Append, AppendResponse, Message
from replication.storage.damage import Damage
from tests.unit.replication.group.fenced_replicas_helpers import Links, replica

ROTTEN = Damage("segment", 0, "it has rotted", 4, 4, lost=False, hidden=False)


class RecordingLinks(Links):
    """What the others are told."""

    def __init__(self) -> None:
        super().__init__()
        self.answers: list[AppendResponse] = []

    def send(self, group_id: int, node_id: int, message: Message) -> None:
        if isinstance(message, AppendResponse):
            self.answers.append(message)


async def _append(group: Group, leader: int, previous: int, count: int) -> None:
    """Append entries after the first leader's, from the leader whose id equals its term."""
    entries = [Entry(previous + 1 + at, leader, 1, previous + at, 1, b"") for at in range(count)]
    group.receive(leader, Append(leader, 1, leader, previous, min(previous, 2), entries, 1, 1))
    await trio.sleep(0.05)


async def test_replica_reports_healthy_after_damage_is_truncated(autojump_clock: MockClock) -> None:
    links = RecordingLinks()
    async with replica(links) as (store, group, _):
        await _append(group, 2, 1, 4)
        store.log(1).record_damage(ROTTEN)
        await trio.sleep(0.05)
        assert links.answers[-1].damaged
        await _append(group, 3, 2, 1)
        assert store.log(1).last_index == 3
        assert not links.answers[-1].damaged


async def test_damage_truncated_during_detection_is_ignored(
    autojump_clock: MockClock,
) -> None:
    links = RecordingLinks()
    async with replica(links) as (store, group, _):
        await _append(group, 2, 1, 4)
        group.receive(3, Append(3, 1, 3, 2, 2, [Entry(3, 3, 1, 2, 1, b"")], 1, 1))
        store.log(1).record_damage(ROTTEN)
        await trio.sleep(0.05)
        assert store.log(1).last_index == 3
        assert not links.answers[-1].damaged
