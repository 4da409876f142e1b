"""Incremental encoding of large snapshot tables as chunks of CBOR rows."""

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
"""Rows per encoded chunk."""
SORTED_TOGETHER = 2_048
"""Keys sorted per step."""


def pack_rows(rows: Iterable[Sequence[Any]]) -> Steps[list[Any]]:
    """Encode rows in chunks. A small table stays a plain list, which older versions can also read."""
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
    """Yield the rows encoded by `pack_rows`, each as a list."""
    for piece in pieces:
        if isinstance(piece, bytes):
            yield from cbor2.loads(piece)
        else:
            yield piece


def in_order(keys: Iterable[N]) -> Steps[Iterator[N]]:
    """Sort keys incrementally and return an iterator over them."""
    left = iter(keys)
    parts: list[list[N]] = []
    while part := sorted(islice(left, SORTED_TOGETHER)):
        parts.append(part)
        yield
    return merge(*parts)


class Moment(Generic[K]):
    """A copy-on-write, point-in-time view of a table."""

    def __init__(self, row: Callable[[K], Any]) -> None:
        self._row = row
        self._written: set[K] = set()
        self._kept: dict[K, Any] = {}  # old values of rows that changed before they were written

    def keep(self, key: K) -> None:
        """Save the current row for `key`, which is about to change."""
        if key not in self._written and key not in self._kept:
            self._kept[key] = self._row(key)

    def rows(self, keys: Iterable[K]) -> Iterator[Any]:
        """Yield the rows for `keys` as they were when the view was created."""
        for key in keys:
            self._written.add(key)
            yield self._kept.pop(key) if key in self._kept else self._row(key)


class Moments(Generic[K]):
    """The open copy-on-write views of a table. Call `before_change` before any insert, update or delete."""

    def __init__(self) -> None:
        self._under_way: WeakSet[Moment[K]] = WeakSet()

    def begin(self, row: Callable[[K], Any]) -> Moment[K]:
        """Open a view. `row` returns the row for a key and must also accept keys that are not in the table."""
        moment = Moment(row)
        self._under_way.add(moment)
        return moment

    def before(self, key: K) -> None:
        """Save the current row for `key` in every open view."""
        for moment in self._under_way:
            moment.keep(key)
