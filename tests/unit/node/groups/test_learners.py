"""Replicas that are being added: when they count as in service."""

from __future__ import annotations

from node.groups.reassignment import CAUGHT_UP_LAG_ENTRIES, LearnerTracker
from replication.raft.follower_lag import FollowerStatus

MANY = 10 * CAUGHT_UP_LAG_ENTRIES


def follower(replica: int, index: int, commit: int, *, voter: bool = False) -> FollowerStatus:
    return FollowerStatus(replica, replica, voter, True, max(0, commit - index), index)


def test_one_is_in_service_when_it_has_what_there_was_when_it_came() -> None:
    newcomers = LearnerTracker()
    newcomers.add([8])
    newcomers.update([follower(2, 5, 5, voter=True), follower(8, 0, 500)])
    assert newcomers.catching_up == (8,)
    newcomers.update([follower(8, 499, 520)])
    assert newcomers.catching_up == (8,)
    newcomers.update([follower(8, 500, 540)])
    assert newcomers.catching_up == ()


def test_what_came_meanwhile_is_the_next_goal_if_it_is_much() -> None:
    newcomers = LearnerTracker()
    newcomers.add([8])
    newcomers.update([follower(8, 0, MANY)])
    newcomers.update([follower(8, MANY, 2 * MANY)])
    assert newcomers.catching_up == (8,)
    newcomers.update([follower(8, 2 * MANY - 1, 2 * MANY + 1)])
    assert newcomers.catching_up == (8,)
    newcomers.update([follower(8, 2 * MANY, 2 * MANY + CAUGHT_UP_LAG_ENTRIES)])
    assert newcomers.catching_up == ()


def test_whoever_has_arrived_stays_so_while_it_waits_to_vote() -> None:
    newcomers = LearnerTracker()
    newcomers.add([8])
    newcomers.update([follower(8, 5, 5)])
    newcomers.add([8])
    newcomers.update([follower(8, 5, MANY)])
    assert newcomers.catching_up == ()


def test_whoever_votes_or_is_gone_is_forgotten_and_may_come_again() -> None:
    newcomers = LearnerTracker()
    newcomers.add([8, 9])
    newcomers.update([follower(8, 0, 500), follower(9, 0, 500)])
    newcomers.update([follower(8, 300, 500, voter=True)])
    assert newcomers.catching_up == ()
    newcomers.add([9])
    newcomers.update([follower(9, 0, 500)])
    assert newcomers.catching_up == (9,)
