"""A removed replica participates again when a later membership includes it."""

from __future__ import annotations

from random import Random

from replication.machine.interface import KIND_MEMBERSHIP, Entry, Proposal, Role
from replication.raft.core import RaftCore
from replication.raft.log import Vote
from replication.raft.membership import Membership
from replication.raft.messages import Append, AppendResponse, Removed
from replication.raft.progress import ReplicationMode
from replication.raft.settings import RaftSettings
from tests.unit.replication.raft.damage_helpers import THREE, leading
from tests.unit.replication.raft.new_members_helpers import SECOND_NS, ListLog


def told_that_it_is_removed() -> RaftCore:
    with_it = Membership({1: 1}, {2: 2})
    log = ListLog([Entry(1, 1, KIND_MEMBERSHIP, 0, 0, with_it.encode())])
    core = RaftCore(2, log, Vote(1), [(1, with_it)], RaftSettings(), Random(1), 0)
    core.step(SECOND_NS, Removed(1, 2, 1, 2))
    core.take()
    return core


def test_a_removed_replica_does_not_campaign() -> None:
    core = told_that_it_is_removed()
    core.tick(100 * SECOND_NS)
    assert (core.role, core.candidate) == (Role.FOLLOWER, "")
    assert core.removed


def test_a_removed_replica_that_is_the_only_voter_of_a_later_membership_leads_the_group() -> None:
    core = told_that_it_is_removed()
    back = Membership({2: 2})
    entries = [
        Entry(2, 1, KIND_MEMBERSHIP, 0, 0, Membership({1: 1}).encode()),
        Entry(3, 1, KIND_MEMBERSHIP, 0, 0, back.encode()),
    ]
    core.step(2 * SECOND_NS, Append(1, 2, 1, 1, 1, entries, 3, 1))
    core.persisted(2 * SECOND_NS, core.io)
    core.tick(100 * SECOND_NS)
    core.persisted(100 * SECOND_NS, core.io)
    assert core.role is Role.LEADER


def test_responses_from_before_removal_do_not_signal_data_loss() -> None:
    core, log = leading()

    def change(learners: dict[int, int]) -> None:
        core.change_membership(61 * SECOND_NS, THREE.voters, learners, 2)
        while log.pending:
            core.persisted(61 * SECOND_NS, log.sync_one())
        core.take()
        for other, progress in core.progress.items():
            core.step(
                61 * SECOND_NS, AppendResponse(other, 1, 2, progress.sequence, True, log.last_index, 0, 0, False)
            )

    change({4: 4})
    core.propose(61 * SECOND_NS, [Proposal(1, 0, 0, b"more")], 2)
    core.take()
    late = AppendResponse(4, 1, 2, core.progress[4].sequence, False, 5, 3, 1, False)
    change({})
    change({4: 4})
    core.step(61 * SECOND_NS, late)
    assert core.progress[4].mode is ReplicationMode.REPLICATE
