"""What compaction by key has taken out of a topic's partition: replicated state, equal on all replicas.

    start        gap          gap  gap      until                     next
      │ 7 8 9 │ 10 ... 41 │ 42 │43│ 44 │45│ ... │ not compacted yet ... │
                                                └ of each key there is one record at most before here

The leader finds out what is superseded (node/partition/log_cleaner.py) and says so with commands; a reader of whatever replica
sees the records that are in no gap, whether or not the replica's files have been written anew since.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from node.delivery.discard_counts import COMPACTED
from node.structures.int_codec import pack, unpack
from node.structures.packed_ranges import pieces_of, stretch_of
from node.structures.ranges import Range, Ranges, edges_of, subtract, tidy

if TYPE_CHECKING:
    from node.delivery.subscription import SharedSubscription

GAPS_MAX = 250_000
"""Gaps of one partition, 16 bytes each, in memory and in each snapshot. Keys that are updated at random leave half
as many gaps as there are keys."""
PASSES_MAX = 32
"""Past passes that are remembered for the sake of their tombstones."""


Leased = tuple[int, int, int]
"""(first, last, deliveries)."""


class Compacted:
    """Gaps, and how far compaction has come."""

    def __init__(self) -> None:
        self.until = 0
        """Before this offset no two records have the same key."""
        self.passes: list[tuple[int, int]] = []
        """(offset, stamp in ms): at that time everything before that offset was compacted. Both rise."""
        self.tombstones = 0
        """How many tombstones the last pass has left before `until`."""
        self.gone_records = 0
        """How many records the gaps hold."""
        self._edges = array("q")  # first, last + 1 of each gap

    def __bool__(self) -> bool:
        return bool(self.until or self._edges)

    @property
    def gaps(self) -> int:
        """How many there are."""
        return len(self._edges) // 2

    @property
    def end(self) -> int:
        """The offset behind the last gap."""
        return self._edges[-1] if self._edges else 0

    def take(self, ranges: Iterable[Range]) -> None:
        """These records (sorted, apart) are gone."""
        fresh = edges_of(ranges)
        if not fresh:
            return
        edges = self._edges
        low, high = bisect_left(edges, fresh[0]), bisect_right(edges, fresh[-1])
        low -= low % 2  # whole gaps: those that it begins or ends within, too
        high += high % 2
        before = edges[low:high]
        merged = _union(before, fresh)
        self.gone_records += _size(merged) - _size(before)
        edges[low:high] = merged

    def passed(self, until: int, stamp_ms: int, tombstones: int, ripe_ms: int) -> None:
        """A pass is done: before `until` no key comes twice. `ripe_ms`: what it gave to `ripe`, or less."""
        del self.passes[: max(0, bisect_right(self.passes, ripe_ms, key=_stamp_of) - 1)]
        self.until = max(self.until, until)
        self.tombstones = tombstones
        if self.passes and self.passes[-1][0] == self.until:
            return  # it only took tombstones
        self.passes.append((self.until, stamp_ms))
        if len(self.passes) > PASSES_MAX:
            del self.passes[-2]  # its tombstones stay as long as those of the pass behind it

    def ripe(self, before_ms: int) -> int:
        """The offset before which all had been compacted at that time."""
        at = bisect_right(self.passes, before_ms, key=_stamp_of)
        return self.passes[at - 1][0] if at else 0

    def trim(self, start_offset: int) -> None:
        """The log begins there now."""
        edges = self._edges
        at = bisect_right(edges, start_offset)
        self.gone_records -= _size(edges[: at - at % 2])
        if at % 2:
            self.gone_records -= start_offset - edges[at - 1]
            edges[at - 1] = start_offset
        del edges[: at - at % 2]

    def kept(self, first: int, last: int) -> Ranges:
        """What of first..last is in no gap."""
        edges = self._edges
        low, high = bisect_right(edges, first), bisect_right(edges, last)
        found = array("q") if low % 2 else array("q", (first,))
        found += edges[low:high]
        if high % 2 == 0:
            found.append(last + 1)
        return Ranges(found)

    def pieces(self, first: int, last: int) -> int:
        """How many gaps have an offset in first..last."""
        return pieces_of(self._edges, first, last)

    def stretch(self, first: int, gaps: int) -> int:
        """An offset up to which, from `first` on, there are at most so many gaps."""
        return stretch_of(self._edges, first, gaps)

    def live(self, first: int, last: int, held: Iterable[Range]) -> Ranges:
        """What of first..last is needed: what is in no gap, and `held`, which somebody may ask for still."""
        kept, found, at = self.kept(first, last)._edges, array("q"), 0
        for low, high in tidy(each for each in held if self.pieces(*each)):
            begin = bisect_left(kept, low, at)
            end = bisect_right(kept, high + 1, begin)
            found += kept[at:begin]
            if begin % 2 == 0:
                found.append(low)
            if end % 2 == 0:
                found.append(high + 1)
            at = end
        return Ranges(found + kept[at:])

    def pass_over(self, runs: list[Leased], stamp_ms: int, shared: SharedSubscription) -> list[Leased]:
        """What a subscription has just leased, without the records that are gone: those are done."""
        left: list[Leased] = []
        for first, last, deliveries in runs:
            kept = self.kept(first, last)
            left.extend((*each, deliveries) for each in kept)
            for low, high in subtract([(first, last)], kept):
                shared.dropped_now[COMPACTED] += shared.drop(stamp_ms, high, low, leased=True)
        at = bisect_right(self._edges, shared.window.end)
        if at % 2:  # all that is next is gone: however long the gap, nobody has to ask for its records
            shared.dropped_now[COMPACTED] += shared.drop(stamp_ms, self._edges[at] - 1, shared.window.end)
        return left

    def snapshot(self) -> list[Any]:
        """Canonical plain values; [] while nothing was compacted."""
        if not self:
            return []
        return [self.until, self.tombstones, [list(each) for each in self.passes], pack(self._edges)]

    @classmethod
    def restored(cls, snapshot: Sequence[Any]) -> Compacted:
        """What `snapshot` described."""
        compacted = cls()
        if snapshot:
            compacted.until, compacted.tombstones, passes, edges = snapshot
            compacted.passes = [(until, stamp_ms) for until, stamp_ms in passes]
            compacted._edges = unpack(edges)
            compacted.gone_records = _size(compacted._edges)
        return compacted


def packed(ranges: Iterable[Range]) -> bytes:
    """Ranges for a command."""
    return pack(array("q", edges_of(ranges)))


def unpacked(ranges: bytes) -> Ranges:
    """What `packed` was given."""
    return Ranges(unpack(ranges))


def _stamp_of(one: tuple[int, int]) -> int:
    return one[1]


def _size(edges: array[int]) -> int:
    return sum(edges[1::2]) - sum(edges[::2])


def _union(one: Sequence[int], other: Sequence[int]) -> array[int]:
    """The edges of what is in either."""
    found = array("q")
    ranges = [*zip(one[::2], one[1::2], strict=True), *zip(other[::2], other[1::2], strict=True)]
    for first, behind in sorted(ranges):
        if found and first <= found[-1]:
            found[-1] = max(found[-1], behind)
        else:
            found.extend((first, behind))
    return found
