"""The leader's replication progress and flow control for one follower.

PROBE sends one append at a time until the follower accepts one. REPLICATE pipelines appends within a window and
falls back to PROBE on a rejection or timeout. SNAPSHOT pauses appends while a follower that needs trimmed entries
installs a snapshot.
"""

from __future__ import annotations

from enum import Enum


class ReplicationMode(Enum):
    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"
    LOST = "lost"
    """The follower lost acknowledged entries. It gets no entries and does not count towards a commit."""


class Progress:
    """The leader's record of how much of the log one follower has, and what is in flight to it."""

    __slots__ = (
        "acked_ns",
        "asleep",
        "behind_since_ns",
        "confirmed_sequence",
        "damaged",
        "damaged_until",
        "heard_ns",
        "is_catching_up",
        "is_far_behind",
        "loading",
        "match",
        "mode",
        "needs_probe",
        "next",
        "node",
        "offered_ns",
        "paused_sequence",
        "probe_bytes",
        "probed_ns",
        "read",
        "readers_until_ns",
        "replica",
        "sent_commit",
        "sequence",
        "silent_beats",
        "window",
        "window_bytes",
    )

    def __init__(self, replica: int, node: int, next_index: int, now_ns: int) -> None:
        self.replica = replica
        self.node = node
        self.match = 0
        """Last index known to be durable on the follower and to match the leader. Never decreases."""
        self.next = next_index
        self.mode = ReplicationMode.PROBE
        self.sequence = 0
        """Sequence number of the last append sent."""
        self.sent_commit = 0
        """The commit index that was last sent in an append, or in a heartbeat sent only to announce it."""
        self.readers_until_ns = 0
        """Until then the follower serves readers, so it gets entries and the commit index at once."""
        self.confirmed_sequence = 0
        """Value of `sequence` when `match` last advanced.

        If the follower rejects a later append and lacks entries up to `match`, it has really lost them. A
        rejection of an earlier append may only be stale.
        """
        self.paused_sequence = 0
        """Sequence number of the last append sent before falling back to PROBE or SNAPSHOT.

        Responses up to this number are stale. Acting on each rejection would resend the same entries repeatedly.
        """
        self.window: list[tuple[int, int]] = []  # (last index, bytes) of each append in flight
        self.window_bytes = 0
        self.probed_ns: int | None = None
        """When the outstanding probe or snapshot offer was sent. None allows the next one."""
        self.probe_bytes = 0  # the payload size of the outstanding probe
        self.needs_probe = False
        """Whether to send an Append even without new entries, to check where the follower's log matches."""
        self.loading = False
        """Whether entries for this follower are being read from disk."""
        self.is_catching_up = True
        """Whether the follower may still be catching up after it was in PROBE or SNAPSHOT."""
        self.is_far_behind = False
        """Whether it has missed so much that its catch-up is background work."""
        self.behind_since_ns = 0
        """When `is_far_behind` became true. Meaningful only while it is."""
        self.heard_ns = now_ns
        self.silent_beats = 0
        """Heartbeat intervals without a response. Unlike time, these do not pass while the leader stalls."""
        self.acked_ns = now_ns
        """When the follower last acknowledged entries, or sending resumed. The resend timeout counts from here."""
        self.read = 0
        """Number of the latest batch of linearizable reads for which the follower confirmed the leader."""
        self.asleep = False
        """Whether the follower agreed to go without heartbeats while the group is idle."""
        self.damaged = False
        """Whether the follower needs a snapshot to repair its storage. Replication continues meanwhile."""
        self.damaged_until = 0
        """The log index a snapshot must reach to replace the follower's damaged entries."""
        self.offered_ns: int | None = None
        """When a repair snapshot was last offered."""

    def probe(self) -> None:
        """Forget the appends in flight and resend from the last acknowledged entry, one append at a time."""
        self.mode = ReplicationMode.PROBE
        self.next = self.match + 1
        self._pause()

    def replicate(self) -> None:
        """Start pipelining appends."""
        self.mode = ReplicationMode.REPLICATE
        self.next = max(self.next, self.match + 1)
        self.probed_ns = None

    def await_snapshot(self) -> None:
        """Pause appends until the follower has installed a snapshot."""
        self.mode = ReplicationMode.SNAPSHOT
        self._pause()

    def mark_lost(self) -> None:
        """Stop replicating to a follower that lost acknowledged entries."""
        self.mode = ReplicationMode.LOST
        self._empty_window()

    def full(self, messages: int, size_bytes: int) -> bool:
        """Return whether the in-flight window has reached either limit."""
        return len(self.window) >= messages or (bool(self.window) and self.window_bytes >= size_bytes)

    def largest_unanswered_bytes(self) -> int:
        if self.mode is ReplicationMode.PROBE:
            return self.probe_bytes
        return max([size_bytes for _, size_bytes in self.window], default=0)

    def sent(self, last_index: int, size_bytes: int, now_ns: int) -> None:
        if not self.window:
            self.acked_ns = now_ns
        self.window.append((last_index, size_bytes))
        self.window_bytes += size_bytes
        self.next = last_index + 1

    def acknowledged(self, index: int, now_ns: int) -> bool:
        """Record an acknowledgement up to `index` and return whether `match` advanced."""
        window = self.window
        while window:
            last_index, size_bytes = window[0]
            if last_index > index:
                break
            del window[0]
            self.window_bytes -= size_bytes
            self.acked_ns = now_ns
        if index <= self.match:
            return False
        self.match = index
        self.next = max(self.next, index + 1)
        self.confirmed_sequence = self.sequence
        self.acked_ns = now_ns
        return True

    def _pause(self) -> None:
        self._empty_window()
        self.is_catching_up = True
        self.paused_sequence = self.sequence
        self.probed_ns = None
        self.probe_bytes = 0
        self.loading = False

    def _empty_window(self) -> None:
        self.window.clear()
        self.window_bytes = 0
