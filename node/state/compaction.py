"""Replicated state of log compaction: the offset gaps left by superseded records.

The leader finds superseded records (node/partition/log_cleaner.py) and proposes them as gaps. Readers on every
replica skip the gaps, whether or not that replica has rewritten its segments yet.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from node.delivery.discard_counts import COMPACTED
from node.structures.int_codec import pack, unpack
from node.structures.packed_ranges import chunk_end_of, count_overlapping_edges
from node.structures.ranges import Range, Ranges, edges_of, normalize, subtract

if TYPE_CHECKING:
    from node.delivery.subscription import SharedSubscription

GAPS_MAX = 250_000
"""Maximum gaps per partition. Each takes 16 bytes in memory and in snapshots. Randomly updated keys leave about
one gap per two keys.
"""
PASSES_MAX = 32
"""Maximum past compaction passes remembered for tombstone retention."""


Leased = tuple[int, int, int]
"""(first offset, last offset, delivery count) of leased records."""


class CompactionState:
    """The compaction gaps and progress of one partition."""

    def __init__(self) -> None:
        self.until = 0
        """Before this offset no two records have the same key."""
        self.passes: list[tuple[int, int]] = []
        """Ascending (offset, log time in ms) pairs: the log was compacted up to that offset at that time."""
        self.tombstones = 0
        """The number of tombstones that the last pass left below `until`."""
        self.removed_records = 0
        """The number of records in all gaps."""
        self._edges = array("q")  # first, last + 1 of each gap

    def __bool__(self) -> bool:
        return bool(self.until or self._edges)

    @property
    def gaps(self) -> int:
        return len(self._edges) // 2

    @property
    def end(self) -> int:
        """The offset after the last record that compaction removed, or 0 if it removed none."""
        return self._edges[-1] if self._edges else 0

    def add_gaps(self, ranges: Iterable[Range]) -> None:
        """Add sorted, disjoint ranges of removed records."""
        fresh = edges_of(ranges)
        if not fresh:
            return
        edges = self._edges
        low, high = bisect_left(edges, fresh[0]), bisect_right(edges, fresh[-1])
        low -= low % 2  # include the gaps that overlap either end
        high += high % 2
        before = edges[low:high]
        merged = _union(before, fresh)
        self.removed_records += _size(merged) - _size(before)
        edges[low:high] = merged

    def finish_pass(self, until: int, log_time_ms: int, tombstones: int, cutoff_ms: int) -> None:
        """Record a pass that compacted the log up to `until`.

        `cutoff_ms` is at most the time that the pass gave to `compacted_by`. Older passes are forgotten.
        """
        del self.passes[: max(0, bisect_right(self.passes, cutoff_ms, key=_time_of) - 1)]
        self.until = max(self.until, until)
        self.tombstones = tombstones
        if self.passes and self.passes[-1][0] == self.until:
            return  # the pass only removed tombstones
        self.passes.append((self.until, log_time_ms))
        if len(self.passes) > PASSES_MAX:
            del self.passes[-2]  # its tombstones now expire with those of the next pass

    def compacted_by(self, before_ms: int) -> int:
        """Return the offset up to which the log had been compacted at `before_ms`."""
        at = bisect_right(self.passes, before_ms, key=_time_of)
        return self.passes[at - 1][0] if at else 0

    def trim(self, start_offset: int) -> None:
        """Forget the gaps below the log's new start offset."""
        edges = self._edges
        at = bisect_right(edges, start_offset)
        self.removed_records -= _size(edges[: at - at % 2])
        if at % 2:
            self.removed_records -= start_offset - edges[at - 1]
            edges[at - 1] = start_offset
        del edges[: at - at % 2]

    def kept(self, first: int, last: int) -> Ranges:
        """Return the ranges of first..last that compaction kept."""
        edges = self._edges
        low, high = bisect_right(edges, first), bisect_right(edges, last)
        found = array("q") if low % 2 else array("q", (first,))
        found += edges[low:high]
        if high % 2 == 0:
            found.append(last + 1)
        return Ranges(found)

    def next_kept(self, offset: int) -> int:
        """Return the first offset at or after `offset` that is not in a gap."""
        at = bisect_right(self._edges, offset)
        return self._edges[at] if at % 2 else offset

    def count_overlapping(self, first: int, last: int) -> int:
        """Count the ranges removed by compaction that overlap first..last."""
        return count_overlapping_edges(self._edges, first, last)

    def chunk_end(self, first: int, gaps: int) -> int:
        """Return the exclusive end offset of a chunk from `first` with at most `gaps` removed ranges."""
        return chunk_end_of(self._edges, first, gaps)

    def live(self, first: int, last: int, held: Iterable[Range]) -> Ranges:
        """Return the ranges in first..last to keep on disk: those not compacted away, plus those in `held`."""
        kept, found, at = self.kept(first, last)._edges, array("q"), 0
        for low, high in normalize(each for each in held if self.count_overlapping(*each)):
            begin = bisect_left(kept, low, at)
            end = bisect_right(kept, high + 1, begin)
            found += kept[at:begin]
            if begin % 2 == 0:
                found.append(low)
            if end % 2 == 0:
                found.append(high + 1)
            at = end
        return Ranges(found + kept[at:])

    def skip_gaps(self, runs: list[Leased], log_time_ms: int, shared: SharedSubscription) -> list[Leased]:
        """Drop records removed by compaction from a new lease, and return the ranges still leased."""
        remaining: list[Leased] = []
        for first, last, deliveries in runs:
            kept = self.kept(first, last)
            remaining.extend((*each, deliveries) for each in kept)
            for low, high in subtract([(first, last)], kept):
                shared.dropped_now[COMPACTED] += shared.drop(log_time_ms, high, low, leased=True)
        at = bisect_right(self._edges, shared.window.end)
        if at % 2:  # the window ends inside a gap: skip the whole gap now instead of leasing it piece by piece
            shared.dropped_now[COMPACTED] += shared.drop(log_time_ms, self._edges[at] - 1, shared.window.end)
        return remaining

    def snapshot(self) -> list[Any]:
        """Encode the state for a snapshot. The list is empty if nothing was compacted."""
        if not self:
            return []
        return [self.until, self.tombstones, [list(each) for each in self.passes], pack(self._edges)]

    @classmethod
    def restored(cls, snapshot: Sequence[Any]) -> CompactionState:
        compacted = cls()
        if snapshot:
            compacted.until, compacted.tombstones, passes, edges = snapshot
            compacted.passes = [(until, log_time_ms) for until, log_time_ms in passes]
            compacted._edges = unpack(edges)
            compacted.removed_records = _size(compacted._edges)
        return compacted


def pack_ranges(ranges: Iterable[Range]) -> bytes:
    """Encode ranges for a COMPACT command."""
    return pack(array("q", edges_of(ranges)))


def unpack_ranges(ranges: bytes) -> Ranges:
    """Decode the ranges of a COMPACT command."""
    return Ranges(unpack(ranges))


def _time_of(one: tuple[int, int]) -> int:
    return one[1]


def _size(edges: array[int]) -> int:
    return sum(edges[1::2]) - sum(edges[::2])


def _union(one: Sequence[int], other: Sequence[int]) -> array[int]:
    """Return the union of two sets of ranges, each a flat list of [first, last + 1, ...]."""
    found = array("q")
    ranges = [*zip(one[::2], one[1::2], strict=True), *zip(other[::2], other[1::2], strict=True)]
    for first, stop in sorted(ranges):
        if found and first <= found[-1]:
            found[-1] = max(found[-1], stop)
        else:
            found.extend((first, stop))
    return found
