"""What test_damage.py shares with other tests."""

from __future__ import annotations

from random import Random

from replication.machine.interface import KIND_MEMBERSHIP, Entry, Role
from replication.raft.core import RaftCore
from replication.raft.log import Vote
from replication.raft.membership import Membership
from replication.raft.messages import AppendResponse, VoteResponse
from replication.raft.settings import RaftSettings
from replication.runtime.environment import NS_PER_MS
from tests.sim.raft.memory_log import MemoryLog

THREE = Membership({1: 1, 2: 2, 3: 3})
SETTINGS = RaftSettings()
SECOND_NS = 1_000 * NS_PER_MS


class HoledLog(MemoryLog):
    """A log of which some indexes cannot be read."""

    __slots__ = ("holes",)

    def __init__(self, replica: int, terms: list[int]) -> None:
        super().__init__(replica)
        self.holes: tuple[int, ...] = ()
        entries = [Entry(1, 1, KIND_MEMBERSHIP, 0, 0, THREE.encode())]
        entries += [Entry(index, term, 1, 0, 0, b"%d" % index) for index, term in enumerate(terms, 2)]
        self.found(entries, Vote(max(terms), 0))

    def term_at(self, index: int) -> int | None:
        return None if index in self.holes and index != self.last_index else super().term_at(index)


def core_of(log: MemoryLog, *, damaged: bool = False) -> RaftCore:
    vote = log.seen.vote
    return RaftCore(log.replica, log, vote, log.seen.memberships[-1:], SETTINGS, Random(1), 0, damaged=damaged)


def leading() -> tuple[RaftCore, MemoryLog]:
    """Replica 1 leads term 2 with everything committed and applied; 2 and 3 have it all."""
    log = HoledLog(1, [1, 1, 1])
    core = core_of(log)
    core.tick(60 * SECOND_NS)
    for pre in (True, False):
        core.step(60 * SECOND_NS, VoteResponse(3, 1, 2, granted=True, pre=pre))
        core.persisted(60 * SECOND_NS, core.io)
    assert core.role is Role.LEADER
    for other in (2, 3):
        core.step(60 * SECOND_NS, AppendResponse(other, 1, 2, 1, True, log.last_index, 0, 0, False))
    core.applied(60 * SECOND_NS, core.commit)
    while log.pending:
        core.persisted(60 * SECOND_NS, log.sync_one())
    core.take()
    assert core.commit == log.last_index == 5
    return core, log
