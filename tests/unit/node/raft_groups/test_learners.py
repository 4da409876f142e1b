"""When a learner counts as caught up."""

from __future__ import annotations

from node.raft_groups.reassignment import CAUGHT_UP_LAG_ENTRIES, LearnerTracker
from replication.raft.follower_lag import FollowerStatus

MANY = 10 * CAUGHT_UP_LAG_ENTRIES


def follower(replica: int, index: int, commit: int, *, voter: bool = False) -> FollowerStatus:
    return FollowerStatus(replica, replica, voter, True, max(0, commit - index), index)


def test_learner_is_caught_up_at_the_initial_commit_index() -> None:
    learners = LearnerTracker()
    learners.add([8])
    learners.update([follower(2, 5, 5, voter=True), follower(8, 0, 500)])
    assert learners.catching_up == (8,)
    learners.update([follower(8, 499, 520)])
    assert learners.catching_up == (8,)
    learners.update([follower(8, 500, 540)])
    assert learners.catching_up == ()


def test_target_advances_while_lag_is_large() -> None:
    learners = LearnerTracker()
    learners.add([8])
    learners.update([follower(8, 0, MANY)])
    learners.update([follower(8, MANY, 2 * MANY)])
    assert learners.catching_up == (8,)
    learners.update([follower(8, 2 * MANY - 1, 2 * MANY + 1)])
    assert learners.catching_up == (8,)
    learners.update([follower(8, 2 * MANY, 2 * MANY + CAUGHT_UP_LAG_ENTRIES)])
    assert learners.catching_up == ()


def test_learner_stays_caught_up_until_promoted() -> None:
    learners = LearnerTracker()
    learners.add([8])
    learners.update([follower(8, 5, 5)])
    learners.add([8])
    learners.update([follower(8, 5, MANY)])
    assert learners.catching_up == ()


def test_promoted_or_removed_learner_is_no_longer_tracked() -> None:
    learners = LearnerTracker()
    learners.add([8, 9])
    learners.update([follower(8, 0, 500), follower(9, 0, 500)])
    learners.update([follower(8, 300, 500, voter=True)])
    assert learners.catching_up == ()
    learners.add([9])
    learners.update([follower(9, 0, 500)])
    assert learners.catching_up == (9,)
