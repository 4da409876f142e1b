"""A follower whose log conflicts at the leader's snapshot index needs the snapshot."""

from __future__ import annotations

from random import Random

from replication.machine.interface import KIND_MEMBERSHIP, Entry, Role
from replication.raft.core import RaftCore
from replication.raft.log import Vote
from replication.raft.membership import Membership
from replication.raft.messages import Append, AppendResponse, SnapshotOffer, VoteResponse
from replication.raft.settings import RaftSettings
from replication.runtime.environment import NS_PER_MS
from tests.sim.raft.memory_log import MemoryLog, Snapshot

THREE = Membership({1: 1, 2: 2, 3: 3})
NOW_NS = 10_000 * NS_PER_MS


def leader_of_term_3() -> RaftCore:
    """Its snapshot ends with entry 4 of term 2."""
    log = MemoryLog(1)
    entries = [Entry(1, 1, KIND_MEMBERSHIP, 0, 0, THREE.encode())]
    entries += [Entry(index, term, 1, 0, 0, b"") for index, term in ((2, 1), (3, 1), (4, 2))]
    log.found(entries, Vote(2, 0))
    log.compact(Snapshot(4, 2, THREE, 0))
    core = RaftCore(1, log, Vote(2), [(4, THREE)], RaftSettings(), Random(1), 0)
    core.tick(NOW_NS)
    core.step(NOW_NS, VoteResponse(3, 1, 3, granted=True, pre=True))
    core.persisted(NOW_NS, core.io)
    core.step(NOW_NS, VoteResponse(3, 1, 3, granted=True, pre=False))
    assert core.role is Role.LEADER
    return core


def test_conflict_at_snapshot_index_triggers_a_snapshot_offer() -> None:
    core = leader_of_term_3()
    asked = [each for each in core.take().messages if isinstance(each, Append) and each.target == 2]
    assert [(each.previous_index, each.previous_term) for each in asked] == [(4, 2)]
    core.step(NOW_NS, AppendResponse(2, 1, 3, asked[0].sequence, False, 4, 4, 1, False))
    answers = [each for each in core.take().messages if each.target == 2]
    assert len(answers) == 1
    assert isinstance(answers[0], SnapshotOffer)
    assert (answers[0].index, answers[0].index_term) == (4, 2)


def test_snapshot_from_a_later_term_raises_the_term() -> None:
    log = MemoryLog(2)
    log.found([Entry(1, 1, KIND_MEMBERSHIP, 0, 0, THREE.encode())], Vote(2, 1))
    core = RaftCore(2, log, Vote(2, 1), [(1, THREE)], RaftSettings(), Random(1), 0)
    core.step(NOW_NS, SnapshotOffer(1, 2, 2, 4, 2, 1))
    log.install(Snapshot(6, 3, THREE, 0))
    core.installed(NOW_NS, 6, THREE)
    core.step(NOW_NS, Append(1, 2, 2, 6, 3, [Entry(7, 2, 1, 0, 0, b"")], 4, 2))
    assert (core.term, core.vote, log.last_index) == (3, 0, 6)
