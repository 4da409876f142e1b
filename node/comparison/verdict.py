"""Decides from the hashes of a Raft group's replicas whether they are equal, and which must be rebuilt.

Rules:
- A group is equal only if every member, voter or learner, gave the same hash. A missing hash proves nothing.
- A replica is rebuilt only if it gave another hash than the *source*. That is a majority of the voters, or the
  side of the node that an administrator has chosen. One replica is never a majority against another, even if it is
  the only voter. A replica that was added after the mismatch was found does not count toward a majority, since it
  has only copied the leader.
- The source has a voter, which can lead and send its snapshot. A replica cannot lead while it is rebuilt, so if
  the source is no majority, only one replica is rebuilt at a time.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from msgspec import Struct

from cluster.catalogue.comparisons import Mismatch
from replication.raft.quorum import has_quorum

Outcome = Literal["equal", "different", "unknown"]


class ReplicaHash(Struct, frozen=True, array_like=True):
    replica: int
    node: int
    version: str = ""
    """The node's version of Plait."""
    digest: bytes = b""
    problem: str = ""
    """Why there is no `digest`."""


class GroupHashes(Struct, frozen=True, array_like=True):
    """The hashes of all members of a Raft group at one log index."""

    leader: int
    """The node that leads the group. If there are no `replicas`, this is a hint, or 0."""
    term: int = 0
    index: int = 0
    voter_sets: list[list[int]] = []
    replicas: list[ReplicaHash] = []


Side = list[ReplicaHash]
"""Replicas that gave the same hash."""


class Verdict(Struct, frozen=True):
    outcome: Outcome
    reason: str = ""
    """Why the outcome is unknown."""
    sides: Sequence[Side] = ()
    """The largest is first."""
    rebuilds: Sequence[ReplicaHash] = ()
    """If the leader is among them, it is the only one: the others must not get its snapshot."""
    successor: int = 0
    """A voter of the source, to which a leader that is rebuilt hands over."""


def judge(hashes: GroupHashes, known: Mismatch | None = None) -> Verdict:
    """`known` is the group's open mismatch, if it has one."""
    if not hashes.replicas:
        return Verdict("unknown", "no leader answered")
    sides = _sides(hashes.replicas)
    missing = [replica for replica in hashes.replicas if not replica.digest]
    if len(sides) <= 1:
        if missing:
            return Verdict("unknown", "; ".join(f"node {each.node}: {each.problem}" for each in missing))
        return Verdict("equal")
    versions = {replica.version for side in sides for replica in side}
    if len(versions) > 1:  # two versions may encode one state differently
        return Verdict("unknown", f"its nodes run different versions: {', '.join(sorted(versions))}")
    source = _source(hashes, sides, known)
    if source is None:
        return Verdict("different", sides=sides)
    rebuilds = _rebuilds(hashes, sides, source)
    if not _is_majority(hashes, source):
        rebuilds = [] if any(_is_voter(hashes, replica) for replica in missing) else rebuilds[:1]
    successor = next(replica for replica in source if _is_voter(hashes, replica))
    return Verdict("different", sides=sides, rebuilds=rebuilds, successor=successor.replica)


def _sides(replicas: Sequence[ReplicaHash]) -> list[Side]:
    by_digest: dict[bytes, Side] = {}
    for replica in sorted(replicas, key=lambda replica: replica.node):
        if replica.digest:
            by_digest.setdefault(replica.digest, []).append(replica)
    return sorted(by_digest.values(), key=len, reverse=True)


def _source(hashes: GroupHashes, sides: Sequence[Side], known: Mismatch | None) -> Side | None:
    """An administrator's choice counts for more than a majority. A chosen learner must first get its vote."""
    kept_node = known.kept_node if known is not None else 0
    for replica in hashes.replicas:
        if replica.node == kept_node:
            chosen = next((side for side in sides if replica in side), None)
            return chosen if _is_voter(hashes, replica) else None
    for side in sides:
        witnesses = [replica for replica in side if known is None or replica.replica in known.first_replicas]
        if len(witnesses) > 1 and _is_majority(hashes, witnesses):
            return side
    return None


def _rebuilds(hashes: GroupHashes, sides: Sequence[Side], source: Side) -> list[ReplicaHash]:
    others = [replica for side in sides if side is not source for replica in side]
    leader = [replica for replica in others if replica.node == hashes.leader]
    return leader or others


def _is_majority(hashes: GroupHashes, side: Side) -> bool:
    agreeing = {replica.replica for replica in side}
    return has_quorum(hashes.voter_sets, lambda voter: voter in agreeing)


def _is_voter(hashes: GroupHashes, replica: ReplicaHash) -> bool:
    return any(replica.replica in voters for voters in hashes.voter_sets)
