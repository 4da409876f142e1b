"""Lets Raft's ReadIndex skip its round of heartbeats when a follower forwards the read.

ReadIndex needs a majority that was still in the leader's term after the read began. A follower that sends its term
along with the read says exactly that, as its response to a heartbeat would. With three voters, that follower
and the leader are a majority. No clock is involved.
"""

from __future__ import annotations

from typing import NamedTuple

from replication.group.driver import Group
from replication.raft.quorum import has_quorum


class Witness(NamedTuple):
    """A follower's statement that it was in `term` after a read began."""

    replica: int
    term: int


def witness_of(follower: Group | None) -> Witness | None:
    """Return what a follower sends along with a read, or None if it follows no leader.

    Call this only after the client's read has arrived.
    """
    if follower is None:
        return None
    if follower.failure or follower.stopped or not follower.leader_node:
        return None
    return Witness(follower.replica, follower.term)


def is_confirmed_by(leader: Group | None, *witnesses: Witness) -> bool:
    """Return whether `leader` has applied everything that was committed when the first witness was taken."""
    if leader is None or not leader.ready:
        return False
    if leader.apply_lag or not leader.members_committed:
        return False
    agreeing = {witness.replica for witness in witnesses if witness.term == leader.term}
    agreeing.add(leader.replica)
    agrees = agreeing.__contains__  # unlike a lambda, this costs no Python call per voter and read
    return has_quorum(leader.membership.voter_sets(), agrees)
