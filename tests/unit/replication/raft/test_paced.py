"""Catch-up is throttled only for replicas that are being added."""

from __future__ import annotations

from random import Random

from replication.machine.interface import KIND_MEMBERSHIP, Entry, Proposal, Role
from replication.raft.core import RaftCore
from replication.raft.leader import THROTTLE_LAG_ENTRIES
from replication.raft.log import Vote
from replication.raft.membership import Membership
from replication.raft.messages import Append, AppendResponse
from replication.raft.settings import RaftSettings
from tests.unit.replication.raft.new_members_helpers import SECOND_NS, ListLog

NOW_NS = 11 * SECOND_NS
MANY = 4 * THROTTLE_LAG_ENTRIES


class ShortLog(ListLog):
    """Gives as many entries at a time as one message has here."""

    def cached(self, first_index: int, max_bytes: int) -> list[Entry]:
        return super().cached(first_index, max_bytes)[:THROTTLE_LAG_ENTRIES]


def leader() -> tuple[RaftCore, ListLog]:
    """It has learners 2 and 3, who have answered nothing yet, and a long log."""
    alone = Membership({1: 1})
    log = ShortLog([Entry(1, 1, KIND_MEMBERSHIP, 0, 0, alone.encode())])
    core = RaftCore(1, log, Vote(1), [(1, alone)], RaftSettings(), Random(1), 0, eager=True)
    core.tick(10 * SECOND_NS)
    while core.commit < log.last_index:
        core.persisted(10 * SECOND_NS, core.io)
    assert core.role is Role.LEADER
    core.propose(NOW_NS, [Proposal(1, 1, 1, b"x")] * MANY, core.term)
    core.persisted(NOW_NS, core.io)
    core.change_membership(NOW_NS, {1: 1}, {2: 2, 3: 3}, core.term)
    core.persisted(NOW_NS, core.io)
    return core, log


def refuse(core: RaftCore, probes: list[Append]) -> None:
    """The learners have nothing."""
    for probe in probes:
        index = probe.previous_index
        core.step(NOW_NS, AppendResponse(probe.target, 1, core.term, probe.sequence, False, index, 0, 0, False))


def appends(core: RaftCore) -> tuple[dict[int, list[int]], list[tuple[int, int]]]:
    """(first indexes of the entries that each is sent, what is wanted)."""
    output = core.take()
    found: dict[int, list[int]] = {}
    for message in output.messages:
        if isinstance(message, Append) and message.entries:
            found.setdefault(message.target, []).append(message.entries[0].index)
    return found, list(output.to_load)


def test_only_the_throttled_follower_uses_paced_loads() -> None:
    core, log = leader()
    core.throttled = (2,)
    refuse(core, [message for message in core.take().messages if isinstance(message, Append)])
    sent, wanted = appends(core)
    assert (list(sent), wanted) == ([3], [(2, 1)])
    core.loaded(NOW_NS, 2, 1, log.cached(1, 1))
    sent, wanted = appends(core)
    assert (sent, wanted) == ({2: [1]}, [])


def test_throttling_ends_when_the_follower_is_nearly_caught_up() -> None:
    core, log = leader()
    core.throttled = (2,)
    refuse(core, [message for message in core.take().messages if isinstance(message, Append)])
    _, wanted = appends(core)
    loaded: list[int] = []
    sent: list[int] = []
    while wanted:
        (_, index), *wanted = wanted
        entries = log.cached(index, 1)
        loaded.append(index)
        core.loaded(NOW_NS, 2, index, entries)
        for _ in range(2):  # what that leads to, and what the answer to it does
            output = core.take()
            wanted += output.to_load
            for append in [each for each in output.messages if isinstance(each, Append) and each.target == 2]:
                last = append.entries[-1].index
                sent.append(append.entries[0].index)
                core.step(NOW_NS, AppendResponse(2, 1, core.term, append.sequence, True, last, 0, 0, False))
    assert loaded == sent[:-1], "all but the last"
    assert log.last_index - loaded[-1] >= THROTTLE_LAG_ENTRIES > log.last_index - sent[-1]
    core.propose(NOW_NS, [Proposal(1, 1, 1, b"new")], core.term)
    news, wanted = appends(core)
    assert (2 in news, wanted) == (True, [])


def test_followers_are_unthrottled_by_default() -> None:
    core, _ = leader()
    refuse(core, [message for message in core.take().messages if isinstance(message, Append)])
    sent, wanted = appends(core)
    assert (sorted(sent), wanted) == ([2, 3], [])
