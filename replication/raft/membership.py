"""Raft group membership, its log encoding and its joint-consensus transitions.

    {a,b,c} ──> joint {a,b,c} and {b,c,d} ──(automatically, once committed)──> {b,c,d}

A joint membership needs a majority of each voter set (dissertation 4.3). Learners receive the log but do not count
towards a quorum. A group never reuses a replica id.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache

import cbor2

from replication.machine.interface import NewerVersion

MEMBERS_MAX = 512
"""Maximum replicas in a group, including learners. The catalogue has one on every node."""


@dataclass(frozen=True, slots=True)
class Membership:
    """The members of a Raft group, as maps from replica id to node id."""

    voters: Mapping[int, int]
    learners: Mapping[int, int] = field(default_factory=dict)
    outgoing: Mapping[int, int] = field(default_factory=dict)
    """The previous voters during joint consensus, otherwise empty."""

    @property
    def joint(self) -> bool:
        return bool(self.outgoing)

    def voter_sets(self) -> tuple[Mapping[int, int], ...]:
        """Return the voters, plus the previous voters during a change. A quorum needs a majority of each set."""
        return (self.voters, self.outgoing) if self.outgoing else (self.voters,)

    def is_voter(self, replica: int) -> bool:
        return replica in self.voters or replica in self.outgoing

    def members(self) -> dict[int, int]:
        """Map every voter and learner to its node, ordered by replica id."""
        return dict(sorted({**self.learners, **self.outgoing, **self.voters}.items()))

    def __contains__(self, replica: int) -> bool:
        return replica in self.voters or replica in self.outgoing or replica in self.learners

    def begin_change(self, voters: Mapping[int, int], learners: Mapping[int, int]) -> Membership:
        """Return the next membership. If the voters change, it also keeps the old voters (joint consensus)."""
        if dict(voters) == dict(self.voters):
            return Membership(dict(voters), dict(learners))
        return Membership(dict(voters), dict(learners), dict(self.voters))

    def leave_joint(self) -> Membership:
        """Return the membership that completes a voter change, with the old voter set dropped."""
        return Membership(dict(self.voters), dict(self.learners))

    def encode(self) -> bytes:
        """Encode as a log entry payload. Equal memberships give equal bytes."""
        parts = (self.voters, self.learners, self.outgoing)
        return cbor2.dumps([1, *(sorted(part.items()) for part in parts)])


def decode_membership(payload: bytes | bytearray | memoryview) -> Membership:
    """Decode the result of `Membership.encode`. Raises ValueError for an unknown format."""
    return _decode(bytes(payload))


@lru_cache(maxsize=256)  # most groups of a node have the same few memberships, and can share them
def _decode(payload: bytes) -> Membership:
    decoded = cbor2.loads(payload)
    if not isinstance(decoded, list) or len(decoded) != 4 or decoded[0] != 1:
        raise NewerVersion("a membership of a version that this node does not know")
    voters, learners, outgoing = (dict(part) for part in decoded[1:])
    return Membership(voters, learners, outgoing)
