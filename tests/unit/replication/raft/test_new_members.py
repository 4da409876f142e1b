"""A new member of an idle Raft group catches up without further writes."""

from __future__ import annotations

from random import Random

from replication.machine.interface import KIND_MEMBERSHIP, Entry, Role
from replication.raft.core import RaftCore
from replication.raft.log import Vote
from replication.raft.membership import Membership
from replication.raft.messages import Append, AppendResponse
from replication.raft.settings import RaftSettings
from tests.unit.replication.raft.new_members_helpers import SECOND_NS, ListLog


def test_a_learner_that_joins_an_idle_group_gets_the_whole_log() -> None:
    alone = Membership({1: 1})
    log = ListLog([Entry(1, 1, KIND_MEMBERSHIP, 0, 0, alone.encode())])
    core = RaftCore(1, log, Vote(1), [(1, alone)], RaftSettings(), Random(1), 0, eager=True)
    core.tick(10 * SECOND_NS)
    while core.commit < log.last_index:
        core.persisted(10 * SECOND_NS, core.io)
    assert core.role is Role.LEADER
    core.take()
    core.change_membership(11 * SECOND_NS, {1: 1}, {2: 2}, core.term)
    core.persisted(11 * SECOND_NS, core.io)
    (probe,) = [message for message in core.take().messages if isinstance(message, Append)]
    assert probe.previous_index == log.last_index
    refusal = AppendResponse(2, 1, core.term, probe.sequence, False, probe.previous_index, 0, 0, False)
    core.step(11 * SECOND_NS, refusal)
    (append,) = [message for message in core.take().messages if isinstance(message, Append)]
    assert [entry.index for entry in append.entries] == list(range(1, log.last_index + 1))
