"""Replicated state of log compaction: the offset gaps left by superseded records.

The leader finds superseded records (node/partition/retention/compaction.py) and proposes them as gaps. Readers on
every replica skip the gaps, whether or not that replica has rewritten its segments yet.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from node.delivery.discard_counts import COMPACTED
from node.structures.int_codec import pack, unpack
from node.structures.paged_ranges import PagedRanges
from node.structures.ranges import Range, Ranges, edges_of, subtract
from node.structures.run_map import HIGHEST_OFFSET

if TYPE_CHECKING:
    from node.delivery.subscription import SharedSubscription

GAPS_MAX = 250_000
"""Replay only: the most gaps in a log from below level 7, whose snapshots take 16 bytes for each."""
FLAT_EDGES_MAX = 4_096
"""Maximum edges that `kept` copies into a flat array, which is faster to query than shared pages."""
PASSES_MAX = 32
"""Maximum past compaction passes remembered for tombstone retention."""


Leased = tuple[int, int, int]
"""(first offset, last offset, delivery count) of leased records."""


_NO_GAPS = PagedRanges()
"""Shared by the partitions that were never compacted."""


class CompactionState:
    """The compaction gaps and progress of one partition."""

    __slots__ = ("_gaps", "end", "is_unlimited", "passes", "removed_records", "tombstones", "until")

    def __init__(self) -> None:
        self.until = 0
        """Before this offset no two records have the same key."""
        self.passes: list[tuple[int, int]] = []
        """Ascending (offset, log time in ms) pairs: the log was compacted up to that offset at that time."""
        self.tombstones = 0
        """The number of tombstones that the last pass left below `until`."""
        self.removed_records = 0
        """The number of records in all gaps."""
        self.is_unlimited = False
        """Whether a command has lifted GAPS_MAX and allowed the paged snapshot format."""
        self.end = 0
        """The offset after the last record that compaction removed, or 0 if it removed none."""
        self._gaps = _NO_GAPS

    def __bool__(self) -> bool:
        return bool(self.until or self.end)

    @property
    def gaps(self) -> int:
        return len(self._gaps)

    @property
    def is_full(self) -> bool:
        return not self.is_unlimited and self.gaps >= GAPS_MAX

    def add_gaps(self, ranges: Iterable[Range]) -> None:
        """Add ranges of removed records."""
        if not self._gaps:
            self._gaps = PagedRanges()
        self.removed_records += self._gaps.add(ranges)
        self._update_end()

    def remove_duplicate(self, offset: int) -> None:
        """Hide a topic's record that repeats a deduplication id from every reader."""
        self.is_unlimited = True  # topics deduplicate from LEVEL_11 on, so all nodes read the paged format
        self.add_gaps([(offset, offset)])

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
        if self.end:
            self.removed_records -= self._gaps.remove_below(start_offset)
            self._update_end()

    def _update_end(self) -> None:
        self.end = self._gaps[-1][1] + 1 if self._gaps else 0

    def kept(self, first: int, last: int) -> Sequence[Range]:
        """Return the ranges of first..last that compaction kept."""
        low, high = self._gaps.rank(first), self._gaps.rank(last)
        if high - low > FLAT_EDGES_MAX:
            return self._gaps.complement(first, last)
        found = array("q") if low % 2 else array("q", (first,))
        found += self._gaps.edges(low, high)
        if high % 2 == 0:
            found.append(last + 1)
        return Ranges(found)

    def next_kept(self, offset: int) -> int:
        """Return the first offset at or after `offset` that is not in a gap."""
        rank = self._gaps.rank(offset)
        return self._gaps.edge(rank) if rank % 2 else offset

    def count_overlapping(self, first: int, last: int) -> int:
        """Count the ranges removed by compaction that overlap first..last."""
        return (self._gaps.rank(last) + 1) // 2 - self._gaps.rank(first) // 2 if first < self.end else 0

    def chunk_end(self, first: int, gaps: int) -> int:
        """Return the exclusive end offset of a chunk from `first` with at most `gaps` removed ranges."""
        at = self._gaps.rank(first) // 2 + gaps
        return self._gaps.edge(2 * at) if at < self.gaps else HIGHEST_OFFSET

    def live(self, first: int, last: int, held: Iterable[Range]) -> PagedRanges:
        """Return the ranges in first..last to keep on disk: those not compacted away, plus those in `held`."""
        live = self._gaps.complement(first, last)
        live.add(each for each in held if self.count_overlapping(*each))
        return live

    def skip_gaps(self, runs: list[Leased], log_time_ms: int, shared: SharedSubscription) -> list[Leased]:
        """Drop records removed by compaction from a new lease, and return the ranges still leased."""
        remaining: list[Leased] = []
        for first, last, deliveries in runs:
            kept = self.kept(first, last)
            remaining.extend((*each, deliveries) for each in kept)
            for low, high in subtract([(first, last)], kept):
                shared.dropped_now[COMPACTED] += shared.drop(log_time_ms, high, low, leased=True)
        end = shared.window.end
        if (after := self.next_kept(end)) > end:  # skip the whole gap now instead of leasing it piece by piece
            shared.dropped_now[COMPACTED] += shared.drop(log_time_ms, after - 1, end)
        return remaining

    def snapshot(self) -> list[Any]:
        """Encode the state for a snapshot. The list is empty if nothing was compacted."""
        if not (self or self.is_unlimited):
            return []
        progress = [self.until, self.tombstones, [list(each) for each in self.passes]]
        if self.is_unlimited:
            return [*progress, self._gaps.snapshot(), self.removed_records]
        return [*progress, pack(self._gaps.edges(0, 2 * self.gaps))]

    @classmethod
    def restored(cls, snapshot: Sequence[Any]) -> CompactionState:
        compacted = cls()
        if snapshot:
            compacted.until, compacted.tombstones, passes, edges, *removed = snapshot
            compacted.passes = [(until, log_time_ms) for until, log_time_ms in passes]
            compacted.is_unlimited = bool(removed)
            gaps = PagedRanges.restored(edges) if removed else PagedRanges.from_edges(unpack(edges))
            compacted._gaps = gaps
            compacted.removed_records = removed[0] if removed else gaps.count_within(0, HIGHEST_OFFSET)
            compacted._update_end()
        return compacted


def pack_ranges(ranges: Iterable[Range]) -> bytes:
    """Encode ranges for a COMPACT command."""
    return pack(array("q", edges_of(ranges)))


def unpack_ranges(ranges: bytes) -> Ranges:
    """Decode the ranges of a COMPACT command."""
    return Ranges(unpack(ranges))


def _time_of(one: tuple[int, int]) -> int:
    return one[1]
