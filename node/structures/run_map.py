"""A map from offsets to values that is stored as runs: neighbours with equal values are one run.

    offsets   0 ........ 9 10 .... 14 15 ....... 29 30 ...
    values    none         A          none          B ...
    boundaries       -1: none, 10: A, 15: none, 30: B, ...

What is stored is boundaries: "from here on the value is ...". Two neighbouring boundaries never have equal values,
so the form is canonical: the same contents, reached in whatever way, are stored in the same boundaries. They lie
in blocks of bounded size, so that a change in the middle of half a million runs moves one block only.

A map can be frozen at once, however large it is: the blocks are both maps' from then on, and one that is to change
is copied first.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from operator import sub
from typing import Generic, TypeVar, cast

from node.structures.incremental_free import Remains
from node.structures.int_codec import pack, unpack
from replication.machine.interface import Steps, finished

V = TypeVar("V")

BLOCK_BOUNDARIES_MAX = 512
"""Boundaries in one block; a larger one is split in halves."""

UNPACKED_BYTES = 3 * 8 * 512
"""Bytes of packed runs that are looked at together: three numbers for each run."""

HIGHEST_OFFSET = (1 << 63) - 1
"""No offset is above it."""


class FrozenRuns(Generic[V]):
    """What a map was at one moment. It is gone through in steps, while the map changes."""

    __slots__ = ("_ends", "_gaps", "_keys", "_values", "count")

    def __init__(
        self, starts: list[int], keys: list[list[int]], values: list[list[V | None]], gaps: list[int], count: int
    ) -> None:
        self._ends = [*starts[1:], HIGHEST_OFFSET]
        self._keys = keys
        self._values = values
        self._gaps = gaps
        self.count = count
        """How many runs there are."""

    def values(self) -> Steps[list[V]]:
        """The values that there are, each once, in the order in which the runs have them."""
        found: dict[V | None, None] = {}
        for values in self._values:
            found.update(dict.fromkeys(values))
            yield
        found.pop(None)
        return cast("list[V]", list(found))

    def packed(self, numbers: Callable[[V], int]) -> Steps[bytes]:
        """The runs as bytes: gap, length and number of the value of each. A gap is what lies between two runs."""
        pieces: list[bytes] = []
        behind = 0
        for keys, values, end, gaps in zip(self._keys, self._values, self._ends, self._gaps, strict=True):
            following = [*keys[1:], end]
            flat = array("q")
            if gaps:
                for first, next_first, value in zip(keys, following, values, strict=True):
                    if value is not None:
                        flat.extend((first - behind, next_first - first, numbers(value)))
                        behind = next_first
            else:  # one run after the other, as is usual where there are many
                flat.frombytes(bytes(3 * flat.itemsize * len(keys)))
                flat[0] = keys[0] - behind
                flat[1::3] = array("q", map(sub, following, keys))
                flat[2::3] = array("q", map(numbers, cast("list[V]", values)))
                behind = end
            pieces.append(pack(flat))
            yield
        return b"".join(pieces)


class RunMap(Generic[V]):
    """Offsets (0 and up) to values; offsets that were given none have the value None."""

    __slots__ = ("_count", "_gaps", "_keys", "_owned", "_starts", "_values")

    def __init__(self) -> None:
        # The first boundary, -1, is below every offset; the last one's value is always None.
        # No block is empty, and _starts[b] == _keys[b][0].
        self._starts: list[int] = [-1]
        self._keys: list[list[int]] = [[-1]]
        self._values: list[list[V | None]] = [[None]]
        self._gaps = [1]  # of each block: how many of its values are None
        self._owned = [True]  # of each block: it is this map's alone, and may be changed
        self._count = 0

    def __len__(self) -> int:
        """How many runs there are (of values other than None)."""
        return self._count

    def __iter__(self) -> Iterator[tuple[int, int, V]]:
        """All runs (first, last, value) in order. The map must not change meanwhile."""
        first = -1
        value: V | None = None
        for keys, values in zip(self._keys, self._values, strict=True):
            for key, following in zip(keys, values, strict=True):
                if value is not None:
                    yield first, key - 1, value
                first, value = key, following

    def clear(self) -> None:
        """Give every offset the value None."""
        self.__init__()  # type: ignore[misc]  # one place says what empty means

    def fill(self, runs: Iterable[tuple[int, int, V]]) -> None:
        """Hold exactly these runs (first, last, value), sorted and apart unless their values differ."""
        finished(self.filled(runs))

    def filled(self, runs: Iterable[tuple[int, int, V]]) -> Steps[None]:
        """The same in steps; until the last one it is not to be used."""
        self.clear()
        half = BLOCK_BOUNDARIES_MAX // 2
        keys, values = self._keys[0], self._values[0]
        for first, last, value in runs:
            if keys[-1] == first:
                values[-1] = value
            else:
                keys.append(first)
                values.append(value)
            if len(keys) >= half:
                self._count_last()
                keys, values = [last + 1], [None]
                self._starts.append(last + 1)
                self._keys.append(keys)
                self._values.append(values)
                self._owned.append(True)
                yield
            else:
                keys.append(last + 1)
                values.append(None)
        self._count_last()

    def _count_last(self) -> None:
        """The last block is filled."""
        values = self._values[-1]
        gaps = values.count(None)
        self._gaps[len(self._values) - 1 :] = [gaps]
        self._count += len(values) - gaps

    def freeze(self) -> FrozenRuns[V]:
        """What the map is now, whatever becomes of it."""
        self._owned = [False] * len(self._keys)
        return FrozenRuns(self._starts, self._keys[:], self._values[:], self._gaps[:], self._count)

    def edges(self) -> array[int]:
        """Where offsets have a value: first, last + 1 of each range."""
        edges = array("q")
        inside = False
        for keys, values, gaps in zip(self._keys, self._values, self._gaps, strict=True):
            if gaps:
                for key, value in zip(keys, values, strict=True):
                    if (value is None) is inside:
                        edges.append(key)
                        inside = not inside
            elif not inside:
                edges.append(keys[0])
                inside = True
        return edges

    def get(self, offset: int) -> V | None:
        """The value of one offset."""
        block = bisect_right(self._starts, offset) - 1
        return self._values[block][bisect_right(self._keys[block], offset) - 1]

    def first_offset(self) -> int | None:
        """The lowest offset that has a value, or None."""
        if len(self._keys[0]) > 1:
            return self._keys[0][1]
        return self._starts[1] if len(self._starts) > 1 else None

    def count_before(self, offset: int) -> int:
        """How many runs begin before an offset."""
        block = bisect_left(self._starts, offset) - 1
        part = self._values[block][: bisect_left(self._keys[block], offset)]
        return sum(map(len, self._keys[:block])) - sum(self._gaps[:block]) + len(part) - part.count(None)

    def none_from(self, last: int) -> int:
        """The offset from which on, up to `last`, none has a value; last + 1: that one has."""
        block = bisect_right(self._starts, last) - 1
        at = bisect_right(self._keys[block], last) - 1
        return last + 1 if self._values[block][at] is not None else max(0, self._keys[block][at])

    def changes(self, first: int, last: int) -> int:
        """How often the value changes within first..last."""
        block, end_block = bisect_right(self._starts, first) - 1, bisect_right(self._starts, last) - 1
        before = bisect_right(self._keys[block], first)
        inside = sum(map(len, self._keys[block:end_block])) if block < end_block else 0
        return inside + bisect_right(self._keys[end_block], last) - before

    def remains(self) -> list[Remains]:
        """What it consists of, for `discard`; it is not used any more."""
        return [self._keys, self._values, self._starts]

    def stretch(self, first: int, runs: int) -> int:
        """An offset up to which, from `first` on, there are at most so many runs and one more."""
        block = bisect_right(self._starts, first) - 1
        at = bisect_right(self._keys[block], first) + runs
        while at >= len(self._keys[block]):
            at -= len(self._keys[block])
            block += 1
            if block == len(self._keys):
                return HIGHEST_OFFSET
        return self._keys[block][at]

    def overlapping(self, first: int, last: int) -> list[tuple[int, int, V]]:
        """The whole runs that have at least one offset in first..last, in order."""
        block = bisect_right(self._starts, first) - 1
        keys = self._keys[block]
        values = self._values[block]
        at = bisect_right(keys, first) - 1
        found: list[tuple[int, int, V]] = []
        while True:
            size = len(keys)
            while at < size:
                key = keys[at]
                if key > last:
                    return found
                value = values[at]
                at += 1
                if value is not None:
                    behind = keys[at] if at < size else self._starts[block + 1]
                    found.append((key, behind - 1, value))
            block += 1
            if block == len(self._starts):
                return found
            keys = self._keys[block]
            values = self._values[block]
            at = 0

    def runs_from(self, first: int) -> Iterator[tuple[int, int, V]]:
        """The whole runs that have an offset from `first` on, in order. The map must not change meanwhile."""
        block = bisect_right(self._starts, first) - 1
        at = bisect_right(self._keys[block], first) - 1
        for number in range(block, len(self._starts)):
            keys, values = self._keys[number], self._values[number]
            for place in range(at, len(keys)):
                value = values[place]
                if value is not None:
                    behind = keys[place + 1] if place + 1 < len(keys) else self._starts[number + 1]
                    yield keys[place], behind - 1, value
            at = 0

    def within(self, first: int, last: int) -> list[tuple[int, int, V]]:
        """The runs of first..last, in order, cut to it."""
        block = bisect_right(self._starts, first) - 1
        keys = self._keys[block]
        at = bisect_right(keys, first)
        if at < len(keys) and first <= last < keys[at]:  # one value for all, as is usual
            whole = self._values[block][at - 1]
            return [(first, last, whole)] if whole is not None else []
        found = self.overlapping(first, last)
        if found:
            low, high, value = found[0]
            if low < first:
                found[0] = (first, high, value)
            low, high, value = found[-1]
            if high > last:
                found[-1] = (low, last, value)
        return found

    def assign(self, first: int, last: int, value: V | None) -> None:
        """Give all of first..last (not empty) one value."""
        if first >= self._keys[-1][-1] and value is not None and len(self._keys[-1]) > 1:
            self._append(first, last + 1, value)
            return
        starts = self._starts
        behind = last + 1
        # The block that has a boundary strictly below `first`: what lies before the range is known from it.
        block = bisect_left(starts, first) - 1
        if not self._owned[block]:
            self._own(block)
        keys = self._keys[block]
        values = self._values[block]
        low = bisect_left(keys, first)
        end_block = block
        if block + 1 < len(starts) and starts[block + 1] <= behind:
            end_block = bisect_right(starts, behind) - 1
            high = bisect_right(self._keys[end_block], behind)
            after = self._values[end_block][high - 1]
        else:
            high = bisect_right(keys, behind, low)
            after = values[high - 1]
        new_keys: list[int] = []
        new_values: list[V | None] = []
        if values[low - 1] != value:
            new_keys.append(first)
            new_values.append(value)
        if after != value:
            new_keys.append(behind)
            new_values.append(after)
        if end_block != block:
            self._cut(block, low, end_block, high)
            high = low
        elif low != high:
            self._uncount(block, values[low:high])
        keys[low:high] = new_keys
        values[low:high] = new_values
        gaps = new_values.count(None)
        self._gaps[block] += gaps
        self._count += len(new_values) - gaps
        if len(keys) > BLOCK_BOUNDARIES_MAX:
            self._split(block)

    def _append(self, first: int, behind: int, value: V) -> None:
        """The same behind all runs, where the last block has more than one boundary."""
        if not self._owned[-1]:
            self._own(-1)
        keys, values = self._keys[-1], self._values[-1]
        if first > keys[-1]:
            keys.append(first)
            values.append(value)
            self._gaps[-1] += 1
        elif values[-2] == value:  # the last run becomes longer
            keys[-1] = behind
            return
        else:
            values[-1] = value
        keys.append(behind)
        values.append(None)
        self._count += 1
        if len(keys) > BLOCK_BOUNDARIES_MAX:
            self._split(len(self._keys) - 1)

    def _own(self, block: int) -> None:
        """A frozen map has the block, too: this one goes on with a copy."""
        self._keys[block] = self._keys[block][:]
        self._values[block] = self._values[block][:]
        self._owned[block] = True

    def _uncount(self, block: int, gone: list[V | None]) -> None:
        gaps = gone.count(None)
        self._gaps[block] -= gaps
        self._count -= len(gone) - gaps

    def _cut(self, block: int, low: int, end_block: int, high: int) -> None:
        """Remove the boundaries from `low` of one block to before `high` of a later one."""
        self._uncount(block, self._values[block][low:])
        for each in range(block + 1, end_block):
            self._count -= len(self._keys[each]) - self._gaps[each]
        self._uncount(end_block, self._values[end_block][:high])
        del self._keys[block][low:]
        del self._values[block][low:]
        if high == len(self._keys[end_block]):
            end_block += 1
        else:
            if not self._owned[end_block]:
                self._own(end_block)
            del self._keys[end_block][:high]
            del self._values[end_block][:high]
            self._starts[end_block] = self._keys[end_block][0]
        gone = slice(block + 1, end_block)
        del self._starts[gone], self._keys[gone], self._values[gone], self._gaps[gone], self._owned[gone]

    def _split(self, block: int) -> None:
        """Such a block was changed just now, and is this map's alone."""
        keys = self._keys[block]
        values = self._values[block]
        half = len(keys) // 2
        self._keys.insert(block + 1, keys[half:])
        self._values.insert(block + 1, values[half:])
        self._starts.insert(block + 1, keys[half])
        self._owned.insert(block + 1, True)
        del keys[half:]
        del values[half:]
        gaps = values.count(None)
        self._gaps.insert(block + 1, self._gaps[block] - gaps)
        self._gaps[block] = gaps


def unpacked(data: bytes) -> Iterator[tuple[int, int, int]]:
    """The runs that `RunMap.packed` has packed, one by one: a million at once would take 160 MB. Raises ValueError
    for bytes that are none."""
    behind = 0
    for at in range(0, len(data), UNPACKED_BYTES):
        flat = unpack(data[at : at + UNPACKED_BYTES])
        for gap, length, number in zip(flat[::3], flat[1::3], flat[2::3], strict=True):
            behind += gap + length
            yield behind - length, behind - 1, number
