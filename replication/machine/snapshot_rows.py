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

CHUNK_ROWS = 256
SORT_CHUNK_KEYS = 2_048
"""Keys sorted at a time before yielding to the event loop."""


def pack_rows(rows: Iterable[Sequence[Any]]) -> Steps[list[Any]]:
    """Encode rows in chunks. A small table stays a plain list."""
    remaining = iter(rows)
    head = list(islice(remaining, CHUNK_ROWS + 1))
    if len(head) <= CHUNK_ROWS:
        return head
    remaining = chain(head, remaining)
    chunks: list[bytes] = []
    while chunk := list(islice(remaining, CHUNK_ROWS)):
        chunks.append(cbor2.dumps(chunk))
        yield
    return chunks


def unpack_rows(chunks: Iterable[bytes | list[Any]]) -> Iterator[Any]:
    """Yield the rows encoded by `pack_rows`, each as a list."""
    for chunk in chunks:
        if isinstance(chunk, bytes):
            yield from cbor2.loads(chunk)
        else:
            yield chunk


def sorted_in_steps(keys: Iterable[N]) -> Steps[Iterator[N]]:
    """Return an iterator over the sorted keys, yielding between chunks so the event loop is not blocked."""
    remaining = iter(keys)
    parts: list[list[N]] = []
    while part := sorted(islice(remaining, SORT_CHUNK_KEYS)):
        parts.append(part)
        yield
    return merge(*parts)


class TableView(Generic[K]):
    """A copy-on-write, point-in-time view of a table."""

    def __init__(self, row: Callable[[K], Any]) -> None:
        self._row = row
        self._written: set[K] = set()
        self._preserved: dict[K, Any] = {}  # old values of rows that changed before they were written

    def preserve(self, key: K) -> None:
        """Save the current row for `key`, which is about to change."""
        if key not in self._written and key not in self._preserved:
            self._preserved[key] = self._row(key)

    def rows(self, keys: Iterable[K]) -> Iterator[Any]:
        """Yield the rows for `keys` as they were when the view was created."""
        for key in keys:
            self._written.add(key)
            yield self._preserved.pop(key) if key in self._preserved else self._row(key)


class TableViews(Generic[K]):
    """The open copy-on-write views of a table. Call `before_change` before any insert, update or delete."""

    def __init__(self) -> None:
        self._views: WeakSet[TableView[K]] = WeakSet()

    def begin(self, row: Callable[[K], Any]) -> TableView[K]:
        """Open a view. `row` returns the row for a key and must also accept keys that are not in the table."""
        view = TableView(row)
        self._views.add(view)
        return view

    def before_change(self, key: K) -> None:
        """Save the current row for `key` in every open view."""
        for view in self._views:
            view.preserve(key)
