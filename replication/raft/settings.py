"""Raft timeouts and size limits. The defaults suit a local network."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class RaftSettings:
    """Raft settings, which must be the same on all replicas of a group."""

    beat_ms: int = 100
    """Interval between leader heartbeats."""
    election_ms: int = 750
    """Election and CheckQuorum timeout. Followers wait a random 1 to 2 times this value to avoid split votes."""
    slow_ms: int = 5_000
    """Replaces `election_ms` for a replica whose node is up, because its messages are probably only late."""
    resend_ms: int = 500
    """Time after which an unanswered append is considered lost."""
    append_bytes: int = 1 << 20
    """Maximum payload of one append. A larger entry is sent alone."""
    window_messages: int = 256
    """Maximum appends in flight to one follower."""
    window_bytes: int = 8 << 20
    """Maximum payload in flight to one follower. One append is always allowed, however large."""
    uncommitted_bytes: int = 64 << 20
    """Uncommitted payload at which a leader rejects proposals.

    Admission limits are far lower. This one bounds the backlog when the quorum is lost.
    """
    reads_waiting: int = 100_000
    """Maximum pending ReadIndex requests per group. Further reads are rejected."""
    promotion_entries: int = 1_024
    """Maximum entries that a learner may be behind when it is promoted to voter."""
    quiet_beats: int = 1
    """Number of heartbeat intervals without activity after which a group pauses its heartbeats.

    Quiescing costs one round of messages, like a heartbeat, so waiting longer only slows nodes with many groups.
    """
    pushes_commit: bool = False
    """Whether each follower gets a new commit index at once, and not with the next append or heartbeat."""
    paces_catch_up: bool = False
    """Whether entries for a follower that is far behind bypass the cache, so that their rate can be limited."""
    sleeps: bool = True
    """Whether idle groups quiesce, stopping their heartbeats and timers."""
    yields: bool = True
    """Whether a replica abandons its pre-vote when it grants one to a lower replica id."""
