"""The state of the catalogue's Raft group, as its leader sees it."""

from __future__ import annotations

from msgspec import Struct

from replication.group.driver import Group


class QuorumMember(Struct, frozen=True, array_like=True):
    node_id: int
    votes: bool
    """Whether it is a voter."""
    last_index: int
    """The last log entry that it is known to have, or 0 if it has not answered this leader."""
    is_current: bool
    """Whether it is up and has the leader's whole log."""


class Quorum(Struct, frozen=True, array_like=True):
    leader: int
    term: int
    commit_index: int
    members: list[QuorumMember]


def quorum_of(leader: Group | None) -> Quorum:
    assert leader is not None, "the caller has confirmed that the local replica leads"
    assert leader.core is not None
    last_index = leader.core.log.last_index
    members = [
        QuorumMember(leader.leader_node, leader.membership.is_voter(leader.replica), last_index, is_current=True)
    ]
    members += [
        QuorumMember(
            follower.node, follower.voter, follower.index, follower.caught_up and follower.index == last_index
        )
        for follower in leader.followers()
    ]
    return Quorum(leader.leader_node, leader.term, leader.core.commit, members)
