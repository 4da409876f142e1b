"""A follower of a compacted topic serves reads only after reaching the leader's end offset."""

from __future__ import annotations

from node.partition.reading.fetch import FollowerReadGate, Located
from node.state.machine import PartitionState
from plait.wire.errors import Unavailable
from replication.runtime.promise import Promise
from tests.unit.node.memory_log import batch_entry


class Leader:
    def __init__(self) -> None:
        self.asked: list[Promise[Located]] = []

    def end(self) -> Promise[Located]:
        self.asked.append(Promise())
        return self.asked[-1]


def test_gate_opens_at_the_leaders_end_offset() -> None:
    leader, state = Leader(), PartitionState(is_queue=False)
    gate = FollowerReadGate(state, leader.end)
    assert gate.is_open(compacted=False)
    assert not leader.asked
    assert not gate.is_open(compacted=True)
    assert not gate.is_open(compacted=True)
    (asked,) = leader.asked
    asked.resolve(Located(2, 0, 2))
    state.apply(batch_entry(1, 0, b"a"))
    assert not gate.is_open(compacted=True)
    state.apply(batch_entry(2, 1, b"b"))
    assert gate.is_open(compacted=True)
    assert len(leader.asked) == 1


def test_end_offset_is_requested_again_after_failure_or_reset() -> None:
    leader, state = Leader(), PartitionState(is_queue=False)
    gate = FollowerReadGate(state, leader.end)
    assert not gate.is_open(compacted=True)
    leader.asked[0].reject(Unavailable("not now"))
    assert not gate.is_open(compacted=True)
    gate.reset()
    leader.asked[1].resolve(Located(0, 0, 0))
    assert not gate.is_open(compacted=True), "that response predates the reset"
    leader.asked[2].resolve(Located(0, 0, 0))
    assert gate.is_open(compacted=True)
