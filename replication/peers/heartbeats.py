"""Node heartbeats, which show liveness and detect groups that are quiesced on one side only.

Each heartbeat summarizes the quiesced groups that the sender leads and the receiver follows, as a count and digest
per bucket. A digest is the order-independent sum of 64-bit hashes of (group, term). Only changed buckets are sent,
and a node that misses a heartbeat requests all of them.

Brief mismatches are normal while groups quiesce. Both nodes wake a bucket's groups only after it has differed for
`mismatch_beats` heartbeats without changing on either side.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Any

from plait.wire.errors import BadRequest

BUCKETS = 64
"""Number of buckets that quiesced groups are divided into by group id."""
_MASK = (1 << 64) - 1


def mix(group: int, term: int) -> int:
    """Hash a group and term to 64 bits with two SplitMix64 finalizer rounds (Steele, Lea and Flood 2014)."""
    return _finalise((_finalise((group + 0x9E3779B97F4A7C15) & _MASK) + term) & _MASK)


def _finalise(z: int) -> int:
    z = ((z ^ (z >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
    z = ((z ^ (z >> 27)) * 0x94D049BB133111EB) & _MASK
    return z ^ (z >> 31)


@dataclass(frozen=True, slots=True)
class Beat:
    """The heartbeat that a node sends to each peer every `beat_ms`."""

    sequence: int
    """Consecutive number, starting at 1 on each connection."""
    whole: bool
    """If set, buckets missing from `quiesced` are empty. Otherwise they are unchanged."""
    again: bool
    """Whether the sender missed a heartbeat and needs a full one."""
    wake: list[int]
    """Mismatched buckets in which the receiver must wake the groups it leads."""
    slept: list[int]
    """Flattened (bucket, count, digest) triples for the quiesced groups that the sender leads."""

    def words(self) -> list[Any]:
        """Encode for a control frame."""
        return [self.sequence, self.whole, self.again, self.wake, self.slept]


def read_beat(words: Any) -> Beat:
    """Decode a heartbeat from a control frame. Raises BadRequest."""
    match words:
        case [int(sequence), bool(whole), bool(again), [*wake], [*slept]]:
            sound = _numbers([sequence, *wake, *slept]) and len(slept) % 3 == 0
            if sound and all(bucket < BUCKETS for bucket in [*wake, *slept[::3]]):
                return Beat(sequence, whole, again, wake, slept)
    raise BadRequest("a peer's heartbeat cannot be read; the connection ends")


def _numbers(found: list[Any]) -> bool:
    return all(type(number) is int and 0 <= number <= _MASK for number in found)


class Sleepers:
    """A set of quiesced groups, with a count and digest per bucket."""

    __slots__ = ("changes", "counts", "digests", "terms")

    def __init__(self) -> None:
        self.terms: dict[int, int] = {}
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

    def of(self, buckets: Collection[int]) -> list[int]:
        """Return the sorted ids of the groups in these buckets."""
        return sorted(group for group in self.terms if group % BUCKETS in buckets)

    def _count(self, group: int, one: int, mixed: int) -> None:
        self.changes += 1
        bucket = group % BUCKETS
        self.counts[bucket] += one
        self.digests[bucket] = (self.digests[bucket] + mixed) & _MASK


class Rounds:
    """Heartbeat state for both directions of one connection."""

    def __init__(self, led: Sleepers, followed: Sleepers, mismatch_beats: int) -> None:
        self._led = led
        """Quiesced groups that this node leads and the peer follows."""
        self._followed = followed
        """Quiesced groups that the peer leads and this node follows."""
        self._mismatch_beats = mismatch_beats
        self._sequence = 0
        self._heard = 0  # highest sequence received
        self._again = False  # a heartbeat was missed; skip comparisons until a full one arrives
        self._whole_next = True
        self._said = [(0, 0)] * BUCKETS
        self._theirs = [(0, 0)] * BUCKETS
        self._mine = [(0, 0)] * BUCKETS  # as of the last comparison
        self._differed = [0] * BUCKETS  # consecutive mismatches with neither side changing
        self._led_changes = self._followed_changes = -1  # as of the last full scan
        self._ask_to_wake: list[int] = []

    def speak(self) -> Beat:
        """Build the next heartbeat to send."""
        self._sequence += 1
        whole, self._whole_next = self._whole_next, False
        if whole:
            self._said = [(0, 0)] * BUCKETS
        slept = self._news() if whole or self._led_changes != self._led.changes else []
        wake, self._ask_to_wake = self._ask_to_wake, []
        return Beat(self._sequence, whole, self._again, wake, slept)

    def _news(self) -> list[int]:
        self._led_changes = self._led.changes
        slept: list[int] = []
        for bucket, now in enumerate(zip(self._led.counts, self._led.digests, strict=True)):
            if now != self._said[bucket]:
                self._said[bucket] = now
                slept += (bucket, *now)
        return slept

    def hear(self, beat: Beat) -> list[int]:
        """Process a heartbeat and return the groups to wake. Duplicate and stale heartbeats are ignored."""
        if beat.sequence <= self._heard:
            return []
        self._again = not beat.whole and (self._again or beat.sequence != self._heard + 1)
        self._heard = beat.sequence
        self._whole_next |= beat.again
        woken = self._led.of(dict.fromkeys(beat.wake)) if beat.wake else []
        return woken if self._again else woken + self._learn(beat)

    def _learn(self, beat: Beat) -> list[int]:
        """Update the peer's digests and return the locally followed groups in mismatched buckets."""
        still = not beat.whole and not beat.slept and self._followed_changes == self._followed.changes
        if still and self._mine == self._theirs:
            return []
        self._followed_changes = self._followed.changes
        theirs = [(0, 0)] * BUCKETS if beat.whole else self._theirs.copy()
        for at in range(0, len(beat.slept), 3):
            bucket, count, digest = beat.slept[at : at + 3]
            theirs[bucket] = (count, digest)
        before, self._theirs = self._theirs, theirs
        lost = self._compare(before)
        self._ask_to_wake += lost
        return self._followed.of(dict.fromkeys(lost)) if lost else []

    def _compare(self, before: list[tuple[int, int]]) -> list[int]:
        """Return the buckets that have differed for `mismatch_beats` heartbeats without changing."""
        lost = []
        for bucket, mine in enumerate(zip(self._followed.counts, self._followed.digests, strict=True)):
            moved = mine != self._mine[bucket] or before[bucket] != self._theirs[bucket]
            self._mine[bucket] = mine
            if moved or mine == self._theirs[bucket]:
                self._differed[bucket] = 0
            if mine != self._theirs[bucket]:
                self._differed[bucket] += 1
            if self._differed[bucket] >= self._mismatch_beats:
                self._differed[bucket] = 0
                lost.append(bucket)
        return lost
