"""A replica that follows a compacted topic is read when it has what its leader had at first."""

from __future__ import annotations

from node.partition.fetch import FollowerReadGate, Located
from node.state.machine import PartitionState
from plait.wire.errors import Unavailable
from replication.runtime.actor import Promise
from tests.unit.node.memory_log import batch_entry


class Leader:
    def __init__(self) -> None:
        self.asked: list[Promise[Located]] = []

    def end(self) -> Promise[Located]:
        self.asked.append(Promise())
        return self.asked[-1]


def test_a_replica_is_whole_once_it_has_applied_what_the_leader_had() -> None:
    leader, state = Leader(), PartitionState(is_queue=False)
    whole = FollowerReadGate(state, leader.end)
    assert whole.is_open(compacted=False)
    assert not leader.asked
    assert not whole.is_open(compacted=True)
    assert not whole.is_open(compacted=True)
    (asked,) = leader.asked
    asked.resolve(Located(2, 0, 2))
    state.apply(batch_entry(1, 0, b"a"))
    assert not whole.is_open(compacted=True)
    state.apply(batch_entry(2, 1, b"b"))
    assert whole.is_open(compacted=True)
    assert len(leader.asked) == 1


def test_a_leader_that_does_not_answer_is_asked_again_and_after_a_snapshot_too() -> None:
    leader, state = Leader(), PartitionState(is_queue=False)
    whole = FollowerReadGate(state, leader.end)
    assert not whole.is_open(compacted=True)
    leader.asked[0].reject(Unavailable("not now"))
    assert not whole.is_open(compacted=True)
    whole.reset()
    leader.asked[1].resolve(Located(0, 0, 0))
    assert not whole.is_open(compacted=True), "that was about the state before"
    leader.asked[2].resolve(Located(0, 0, 0))
    assert whole.is_open(compacted=True)
