"""Long tables in snapshots: rows as CBOR, in pieces, which are written and read one at a time."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import merge
from itertools import chain, islice
from typing import Any, Generic, TypeVar
from weakref import WeakSet

import cbor2

from replication.machine.interface import Steps

K = TypeVar("K")
N = TypeVar("N", int, str)

PIECE_ROWS = 256
"""Rows in one piece."""
SORTED_TOGETHER = 2_048
"""Keys that are sorted at a time."""


def pack_rows(rows: Iterable[Sequence[Any]]) -> Steps[list[Any]]:
    """Any number of rows, in pieces; few as they are, which older versions read, too."""
    left = iter(rows)
    few = list(islice(left, PIECE_ROWS + 1))
    if len(few) <= PIECE_ROWS:
        return few
    left = chain(few, left)
    pieces: list[bytes] = []
    while some := list(islice(left, PIECE_ROWS)):
        pieces.append(cbor2.dumps(some))
        yield
    return pieces


def unpack_rows(pieces: Iterable[bytes | list[Any]]) -> Iterator[Any]:
    """The rows that `pack_rows` was given, as lists."""
    for piece in pieces:
        if isinstance(piece, bytes):
            yield from cbor2.loads(piece)
        else:
            yield piece


def in_order(keys: Iterable[N]) -> Steps[Iterator[N]]:
    """Keys in any order, sorted."""
    left = iter(keys)
    parts: list[list[N]] = []
    while part := sorted(islice(left, SORTED_TOGETHER)):
        parts.append(part)
        yield
    return merge(*parts)


class Moment(Generic[K]):
    """A table's rows as of one moment, while the table goes on."""

    def __init__(self, row: Callable[[K], Any]) -> None:
        self._row = row
        self._written: set[K] = set()
        self._kept: dict[K, Any] = {}  # of rows that were not written before they changed

    def keep(self, key: K) -> None:
        """The row of that key is about to change."""
        if key not in self._written and key not in self._kept:
            self._kept[key] = self._row(key)

    def rows(self, keys: Iterable[K]) -> Iterator[Any]:
        """The rows of all keys that there were."""
        for key in keys:
            self._written.add(key)
            yield self._kept.pop(key) if key in self._kept else self._row(key)


class Moments(Generic[K]):
    """Those of one table that are being written. Whoever is about to change a row, to put one in or to take one
    out, calls `before`."""

    def __init__(self) -> None:
        self._under_way: WeakSet[Moment[K]] = WeakSet()

    def begin(self, row: Callable[[K], Any]) -> Moment[K]:
        """This one. `row`: what is written of a key; also asked for keys that have none."""
        moment = Moment(row)
        self._under_way.add(moment)
        return moment

    def before(self, key: K) -> None:
        """The row of that key changes now."""
        for moment in self._under_way:
            moment.keep(key)
