"""Messages between the replicas of a Raft group.

Any message may be lost, duplicated, delayed or reordered. VoteRequest and Append are RequestVote and AppendEntries
in the Raft paper (Ongaro and Ousterhout 2014, figure 2). Section numbers refer to Ongaro's dissertation. Field
order is part of the peer protocol.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from replication.machine.interface import Entry


@dataclass(slots=True)
class VoteRequest:
    """A candidate's request for a vote, or for a pre-vote if `pre` is set (dissertation 9.6)."""

    source: int
    target: int
    term: int
    """The term the candidate wants to lead. For a pre-vote, this is its current term plus one."""
    last_index: int
    last_term: int
    pre: bool
    transfer: bool
    """Set for a leadership transfer, which lets voters vote even though their leader is active."""


@dataclass(slots=True)
class VoteResponse:
    source: int
    target: int
    term: int
    """The requested term for a granted pre-vote, otherwise the voter's own term."""
    granted: bool
    pre: bool


@dataclass(slots=True)
class Append:
    source: int
    target: int
    term: int
    previous_index: int
    previous_term: int
    entries: Sequence[Entry]
    commit: int
    sequence: int
    """Per-follower sequence number that matches a response to its request."""


@dataclass(slots=True)
class AppendResponse:
    source: int
    target: int
    term: int
    sequence: int
    """Sequence number of the request, or 0 for an unsolicited status report."""
    success: bool
    index: int
    """On success, the last durable index that matches the leader. Otherwise the rejected `previous_index`."""
    hint_index: int
    """On rejection, the last index at which the follower's log can match the leader's."""
    hint_term: int
    """On rejection, the follower's term at `hint_index`."""
    damaged: bool
    """Whether the follower's storage is damaged, so that it needs a snapshot regardless of its log position."""


@dataclass(slots=True)
class Heartbeat:
    """A leader heartbeat. Responses confirm leadership for ReadIndex (dissertation 6.4)."""

    source: int
    target: int
    term: int
    commit: int
    """The leader's commit index, capped at the last index this follower has acknowledged."""
    read: int
    """Number of the latest batch of linearizable reads. The follower echoes it to confirm the leader for them."""


@dataclass(slots=True)
class HeartbeatResponse:
    source: int
    target: int
    term: int
    read: int


@dataclass(slots=True)
class SnapshotOffer:
    """Tells a follower to fetch the snapshot at `index` because the leader's log cannot catch it up."""

    source: int
    target: int
    term: int
    index: int
    index_term: int
    sequence: int


@dataclass(slots=True)
class TimeoutNow:
    """Tells the target of a leadership transfer to campaign immediately."""

    source: int
    target: int
    term: int


@dataclass(slots=True)
class Quiesce:
    """Asks a follower of an idle group to pause its election timer, so the leader can stop sending heartbeats."""

    source: int
    target: int
    term: int
    index: int
    """Index of the last entry, which is committed."""


@dataclass(slots=True)
class QuiesceResponse:
    source: int
    target: int
    term: int
    index: int
    agreed: bool


@dataclass(slots=True)
class Removed:
    """Tells the target that the committed membership no longer includes it."""

    source: int
    target: int
    term: int
    index: int
    """Log index of the committed membership."""


@dataclass(slots=True)
class Lost:
    """Tells a follower to stop permanently because it lost entries that it had acknowledged."""

    source: int
    target: int
    term: int
    index: int
    """The last index that the target acknowledged."""


Message = (
    VoteRequest
    | VoteResponse
    | Append
    | AppendResponse
    | Heartbeat
    | HeartbeatResponse
    | SnapshotOffer
    | TimeoutNow
    | Quiesce
    | QuiesceResponse
    | Removed
    | Lost
)
