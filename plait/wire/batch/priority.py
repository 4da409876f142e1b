"""Builds queue batches that are stably sorted by priority, lowest first.

Sorting does not change the delivery order. It gives messages of equal priority adjacent offsets, so the queue can
lease, acknowledge and remove them as ranges.
"""

from __future__ import annotations

from collections.abc import Iterable

from plait.wire import Buffer
from plait.wire.batch.builder import BatchBuilder, check_timestamp, packed_headers
from plait.wire.headers.delivery import DEDUP, GROUP, PRIORITY, PRIORITY_MAX

_RANKS = {str(priority).encode(): priority for priority in range(PRIORITY_MAX + 1)}


class PreparedHeaders(tuple[tuple[str, bytes], ...]):
    """Headers shared by many messages, with their encoding and priority precomputed."""

    packed: bytes
    """The headers in the record format."""
    rank: int | None
    """The message priority, or None if a message group or deduplication id forbids reordering."""
    size_bytes: int
    """Total length of the header names and values."""

    def __new__(cls, headers: Iterable[tuple[str, bytes]]) -> PreparedHeaders:
        prepared = super().__new__(cls, headers)
        prepared.packed = packed_headers(prepared)
        prepared.rank = sort_priority(prepared)
        prepared.size_bytes = sum(len(name) + len(content or b"") for name, content in prepared)
        return prepared


def sort_priority(headers: Iterable[tuple[str, Buffer | None]]) -> int | None:
    """Return a message's priority, or None if a message group or deduplication id forbids reordering it."""
    rank = -1
    for name, content in headers:
        if name in (GROUP, DEDUP):
            return None
        if name == PRIORITY and rank < 0:  # the first occurrence wins, as on the broker
            rank = _RANKS.get(bytes(content or b""), 0)
    return max(0, rank)


class PriorityBatchBuilder:
    """Buffers records and passes them to a BatchBuilder in priority order."""

    __slots__ = ("_builder", "_ranks", "_records", "indexes")

    def __init__(self, builder: BatchBuilder) -> None:
        self._builder = builder
        self._ranks: list[int | None] = []
        self._records: list[tuple[Buffer | None, Buffer | None, bytes, int]] = []
        self.indexes: list[int] | None = None
        """After `build`, each record's index in the batch, in append order. None if the records were not sorted.
        """

    @property
    def count(self) -> int:
        return len(self._records)

    def append(
        self,
        value: bytes | None,
        key: bytes | None,
        headers: Iterable[tuple[str, Buffer | None]],
        timestamp_ms: int,
    ) -> None:
        """Add a record. Raises ValueError for an invalid timestamp."""
        check_timestamp(timestamp_ms)
        if type(headers) is PreparedHeaders:
            packed, rank = headers.packed, headers.rank
        else:
            pairs = tuple(headers)
            packed, rank = packed_headers(pairs), sort_priority(pairs)
        self._ranks.append(rank)
        self._records.append((value, key, packed, timestamp_ms))

    def build(self) -> bytes:
        """Encode the batch. May be called only once."""
        order = self._order()
        append, records = self._builder.append, self._records
        for index in order:
            append(*records[index])
        return self._builder.build()

    def _order(self) -> Iterable[int]:
        ranks = [rank for rank in self._ranks if rank is not None]
        order = range(len(self._ranks))
        if len(ranks) < len(order) or len(set(ranks)) < 2:
            return order
        by_priority = sorted(order, key=ranks.__getitem__)
        self.indexes = sorted(order, key=by_priority.__getitem__)
        return by_priority
