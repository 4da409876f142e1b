"""The leader omits a heartbeat only while appends carry the same information."""

from __future__ import annotations

from dataclasses import replace

from replication.machine.interface import Proposal
from replication.raft.messages import Append, AppendResponse, Heartbeat, Quiesce
from replication.raft.spare import BUSY_ENTRIES, LATE_NS
from tests.unit.replication.raft.damage_helpers import leading


def propose(core, acknowledged_by=()):
    index = core.propose(core.now_ns, [Proposal(1, 1, 0, b"x")], core.term)
    core.persisted(core.now_ns, core.io)
    for append in core.take().messages:
        if append.target in acknowledged_by:
            response = AppendResponse(append.target, 1, core.term, append.sequence, True, index, 0, 0, False)
            core.step(core.now_ns, response)
    return index


def next_heartbeats(core):
    """Return the commit index in each heartbeat of the next interval, by follower."""
    core.tick(core.heartbeat_due_ns)
    return {each.target: each.commit for each in core.take().messages if isinstance(each, Heartbeat)}


def test_only_followers_that_acknowledged_nothing_new_get_heartbeats():
    core, _ = leading()
    before = core.commit
    committed = propose(core, acknowledged_by=[2])
    propose(core)
    assert next_heartbeats(core) == {3: before}
    assert next_heartbeats(core) == {2: committed, 3: before}


def test_the_next_heartbeat_carries_the_last_commit():
    core, _ = leading()
    propose(core, acknowledged_by=[2, 3])
    last = propose(core, acknowledged_by=[2, 3])
    assert next_heartbeats(core) == {2: last, 3: last}


def test_a_pushed_commit_reaches_each_follower_once_it_has_the_entry():
    core, _ = leading()
    core.settings = replace(core.settings, pushes_commit=True)
    index = propose(core, acknowledged_by=[2])
    assert [(each.target, each.commit) for each in core.take().messages] == [(2, index)]
    core.step(core.now_ns, AppendResponse(3, 1, core.term, core.progress[3].sequence, True, index, 0, 0, False))
    assert [(each.target, each.commit) for each in core.take().messages] == [(3, index)]
    assert core.take().messages == []


def test_heartbeats_are_repeated_while_a_read_waits():
    core, _ = leading()
    propose(core, acknowledged_by=[2, 3])
    propose(core)
    core.read_index(core.now_ns)
    core.take()  # the heartbeats for the read are lost
    assert list(next_heartbeats(core)) == [2, 3]


def test_a_lone_request_to_a_quiesced_group_needs_no_heartbeat():
    core, _ = leading()
    propose(core, acknowledged_by=[2, 3])
    for acknowledged_by, expected in ([2, 3], Quiesce), ([2], Heartbeat):
        core.asleep = True
        core.applied(core.now_ns, propose(core, acknowledged_by))
        assert core.next_deadline_ns() == core.now_ns + core.settings.beat_ms * 1_000_000
        core.tick(core.heartbeat_due_ns)
        assert [type(each) for each in core.take().messages] == [expected] * 2


def with_spare():
    core, _ = leading()
    for _ in range(BUSY_ENTRIES):
        propose(core, acknowledged_by=[2, 3])
    propose(core, acknowledged_by=[2])
    next_heartbeats(core)
    return core


def sent_entries(core):
    return {each.target: len(each.entries) for each in core.take().messages if isinstance(each, Append)}


def test_a_busy_leader_sends_the_slower_follower_one_batch_per_heartbeat():
    core = with_spare()
    for _ in range(3):
        assert propose(core, acknowledged_by=[2]) == core.commit
    core.tick(core.next_deadline_ns())
    assert sent_entries(core) == {3: 3}


def test_a_late_commit_brings_in_the_spare_follower():
    core = with_spare()
    index = propose(core)
    assert (core.commit, core.next_deadline_ns()) == (index - 1, core.now_ns + LATE_NS)
    core.tick(core.next_deadline_ns())
    assert sent_entries(core) == {3: 1}
    assert propose(core, acknowledged_by=[3]) == core.commit
