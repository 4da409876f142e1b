"""Node heartbeats, which show liveness and detect groups that are quiesced on one side only.

Groups are divided into *buckets* by their id.

Each heartbeat summarizes the quiesced groups that the sender leads and the receiver follows, as a count and digest
per bucket. A digest is the order-independent sum of 64-bit hashes of (group, term). Only changed buckets are sent,
and a node that misses a heartbeat requests all of them.

Brief mismatches are normal while groups quiesce. Both nodes wake a bucket's groups only after it has differed for
`mismatch_beats` heartbeats without changing on either side.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from msgspec import Struct

from plait.wire.errors import BadRequest

BUCKETS = 64
"""Number of hash buckets in which two nodes compare their sets of idle Raft groups."""
_MASK = (1 << 64) - 1


def mix(group: int, term: int) -> int:
    """Hash a group and term to 64 bits with two SplitMix64 finalizer rounds (Steele, Lea and Flood 2014)."""
    return _finalise((_finalise((group + 0x9E3779B97F4A7C15) & _MASK) + term) & _MASK)


def _finalise(z: int) -> int:
    z = ((z ^ (z >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
    z = ((z ^ (z >> 27)) * 0x94D049BB133111EB) & _MASK
    return z ^ (z >> 31)


class NodeHeartbeat(Struct, frozen=True):
    """The heartbeat that a node sends to a peer every `beat_ms`."""

    sequence: int
    """Consecutive number, starting at 1 on each connection."""
    full: bool
    """Whether `quiesced` describes all idle groups, rather than only the changes since the last heartbeat."""
    needs_full: bool
    """Whether the sender missed a heartbeat and needs the complete summary of idle groups again."""
    wake: list[int]
    """The buckets on which the nodes disagree. The receiver wakes each group that it leads in these buckets."""
    quiesced: list[int]
    """Summary of the idle Raft groups that the sender leads, as flattened (hash bucket, count, digest) triples."""
    wants_heartbeats: bool = True
    """Whether the sender wants heartbeats to go on. Once neither side does, they stop."""
    doubts: list[int] | None = None
    """The nodes that the sender finds late or down (host_watch.py).

    With None, this field and `wants_heartbeats` are left out. That form is sent until the catalogue has reached
    the floor, because its leader may be of a release that cannot read them.
    """

    def to_fields(self) -> list[Any]:
        fields = [self.sequence, self.full, self.needs_full, self.wake, self.quiesced]
        return fields if self.doubts is None else [*fields, self.wants_heartbeats, self.doubts]


def read_heartbeat(fields: Any) -> NodeHeartbeat:
    """Decode a heartbeat from a control frame. Raises BadRequest."""
    match fields:
        case [int(sequence), bool(full), bool(needs_full), [*wake], [*quiesced], *rest]:
            if _is_valid(sequence, wake, quiesced):
                match rest:
                    case []:  # the form without the fields of feature level 9
                        return NodeHeartbeat(sequence, full, needs_full, wake, quiesced)
                    case [bool(wants_heartbeats), [*doubts]]:
                        doubt_types = set(map(type, doubts))
                        if doubt_types.issubset({int}):
                            return NodeHeartbeat(
                                sequence, full, needs_full, wake, quiesced, wants_heartbeats, doubts
                            )
    raise BadRequest("a peer's heartbeat cannot be read; the connection ends")


def _is_valid(sequence: int, wake: list[Any], quiesced: list[Any]) -> bool:
    numbers = [sequence, *wake, *quiesced]
    if not all(type(number) is int and 0 <= number <= _MASK for number in numbers):
        return False
    if len(quiesced) % 3 != 0:
        return False
    buckets = wake + quiesced[::3]  # each triple begins with its bucket
    return all(bucket < BUCKETS for bucket in buckets)


class QuiescedGroups:
    """A set of idle Raft groups, summarized as a count and digest per hash bucket for comparison with a peer."""

    __slots__ = ("changes", "counts", "digests", "peer", "terms")

    def __init__(self, peer: int = 0) -> None:
        self.peer = peer
        self.terms: dict[int, int] = {}  # by group id
        self.changes = 0
        """Change counter, used to skip comparisons when nothing changed."""
        self.counts = [0] * BUCKETS
        self.digests = [0] * BUCKETS

    def add(self, group: int, term: int) -> None:
        """Add a group, replacing its previous term."""
        self.discard(group)
        self.terms[group] = term
        self._count(group, 1, mix(group, term))

    def discard(self, group: int) -> None:
        term = self.terms.pop(group, None)
        if term is not None:
            self._count(group, -1, -mix(group, term))

    def in_buckets(self, buckets: Collection[int]) -> list[int]:
        return sorted(group for group in self.terms if group % BUCKETS in buckets)

    def _count(self, group: int, delta: int, mixed: int) -> None:
        self.changes += 1
        bucket = group % BUCKETS
        self.counts[bucket] += delta
        self.digests[bucket] = (self.digests[bucket] + mixed) & _MASK


class HeartbeatState:
    """Heartbeat state for both directions of one connection."""

    def __init__(self, led: QuiescedGroups, followed: QuiescedGroups, mismatch_beats: int) -> None:
        self._led = led
        """Idle Raft groups that this node leads and the peer follows."""
        self._followed = followed
        """Idle Raft groups that the peer leads and this node follows."""
        self._mismatch_beats = mismatch_beats
        self._sequence = 0
        self._received_sequence = 0  # highest sequence received
        self._needs_full = False  # this node missed a heartbeat, and skips comparisons until a full one arrives
        self._send_full = True  # the peer needs a full heartbeat
        # The next three have a (count, digest) per bucket. `_theirs` and `_mine` should be equal.
        self._sent = [(0, 0)] * BUCKETS  # `_led`, as last sent to the peer
        self._theirs = [(0, 0)] * BUCKETS  # the groups that the peer leads, as it last reported them
        self._mine = [(0, 0)] * BUCKETS  # `_followed`, as of the last comparison
        self._mismatch_streaks = [0] * BUCKETS  # consecutive mismatches with neither side changing
        # `changes` of `_led` and of `_followed` when all their buckets were last scanned. -1 forces a first scan.
        self._led_changes_seen = -1
        self._followed_changes_seen = -1
        self._wake_buckets: list[int] = []  # the next heartbeat asks the peer to wake these

    @property
    def is_settled(self) -> bool:
        """Whether the nodes agree about their idle groups, and nothing has changed since they compared them."""
        has_open_request = self._send_full or self._needs_full or self._wake_buckets
        if has_open_request or self._mine != self._theirs:
            return False
        return (
            self._led_changes_seen == self._led.changes and self._followed_changes_seen == self._followed.changes
        )

    def next_heartbeat(self, wants_heartbeats: bool = True, doubts: list[int] | None = None) -> NodeHeartbeat:
        self._sequence += 1
        full = self._send_full
        self._send_full = False
        if full:  # forget what was sent, so that every bucket with groups counts as changed
            self._sent = [(0, 0)] * BUCKETS
        quiesced = self._changed_buckets() if full or self._led_changes_seen != self._led.changes else []
        wake = self._wake_buckets
        self._wake_buckets = []
        return NodeHeartbeat(self._sequence, full, self._needs_full, wake, quiesced, wants_heartbeats, doubts)

    def _changed_buckets(self) -> list[int]:
        self._led_changes_seen = self._led.changes
        quiesced: list[int] = []
        for bucket, summary in enumerate(zip(self._led.counts, self._led.digests, strict=True)):
            if summary != self._sent[bucket]:
                self._sent[bucket] = summary
                quiesced += (bucket, *summary)
        return quiesced

    def receive(self, heartbeat: NodeHeartbeat) -> list[int]:
        """Process a heartbeat and return the groups to wake. Duplicate and stale heartbeats are ignored."""
        if heartbeat.sequence <= self._received_sequence:
            return []
        if heartbeat.full:
            self._needs_full = False
        elif heartbeat.sequence != self._received_sequence + 1:  # one was missed
            self._needs_full = True
        self._received_sequence = heartbeat.sequence
        if heartbeat.needs_full:
            self._send_full = True
        woken = self._led.in_buckets(dict.fromkeys(heartbeat.wake)) if heartbeat.wake else []
        if self._needs_full:  # after a missed heartbeat, the peer's summary is incomplete and cannot be compared
            return woken
        return woken + self._reconcile(heartbeat)

    def _reconcile(self, heartbeat: NodeHeartbeat) -> list[int]:
        """Compare the peer's summary of idle groups with this node's and return the groups to wake here."""
        unchanged = (
            not heartbeat.full and not heartbeat.quiesced and self._followed_changes_seen == self._followed.changes
        )
        if unchanged and self._mine == self._theirs:
            return []
        self._followed_changes_seen = self._followed.changes
        theirs = [(0, 0)] * BUCKETS if heartbeat.full else self._theirs.copy()
        for at in range(0, len(heartbeat.quiesced), 3):
            bucket, count, digest = heartbeat.quiesced[at : at + 3]
            theirs[bucket] = (count, digest)
        theirs_before = self._theirs
        self._theirs = theirs
        mismatched = self._compare(theirs_before)
        self._wake_buckets += mismatched
        return self._followed.in_buckets(dict.fromkeys(mismatched)) if mismatched else []

    def _compare(self, theirs_before: list[tuple[int, int]]) -> list[int]:
        """Return the hash buckets on which the two nodes have disagreed, unchanged, for `mismatch_beats` beats."""
        mismatched = []
        for bucket, mine in enumerate(zip(self._followed.counts, self._followed.digests, strict=True)):
            either_changed = mine != self._mine[bucket] or theirs_before[bucket] != self._theirs[bucket]
            self._mine[bucket] = mine
            differs = mine != self._theirs[bucket]
            if either_changed or not differs:  # after a change, a mismatch begins a new streak
                self._mismatch_streaks[bucket] = 0
            if differs:
                self._mismatch_streaks[bucket] += 1
            if self._mismatch_streaks[bucket] >= self._mismatch_beats:
                self._mismatch_streaks[bucket] = 0
                mismatched.append(bucket)
        return mismatched
