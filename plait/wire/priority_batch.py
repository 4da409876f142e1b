"""Batches for a queue in which messages of one priority are neighbours.

    added     a0 b9 c0 d4 e9 f0     (a name, and its priority)
    in batch  a0 c0 f0 d4 b9 e9     the lowest first, and those of one priority in the order in which they came

A queue hands them out in the same order as it would otherwise. But it leases, acknowledges and forgets neighbours
together, and others one by one.
"""

from __future__ import annotations

from collections.abc import Iterable

from plait.wire import Buffer
from plait.wire.builder import BatchBuilder, check_timestamp, packed_headers
from plait.wire.delivery import DEDUP, GROUP, PRIORITY, PRIORITY_MAX

_RANKS = {str(priority).encode(): priority for priority in range(PRIORITY_MAX + 1)}


class Asked(tuple[tuple[str, bytes], ...]):
    """Headers that many messages have, and what follows from them, made once."""

    packed: bytes
    """As a record has them."""
    rank: int | None
    """See `rank_of`."""
    size_bytes: int
    """Of their names and contents."""

    def __new__(cls, headers: Iterable[tuple[str, bytes]]) -> Asked:
        asked = super().__new__(cls, headers)
        asked.packed = packed_headers(asked)
        asked.rank = rank_of(asked)
        asked.size_bytes = sum(len(name) + len(content or b"") for name, content in asked)
        return asked


def rank_of(headers: Iterable[tuple[str, Buffer | None]]) -> int | None:
    """The priority that the headers name. None: the message must stay behind all that came before it, since a
    group has its order, and of a deduplication id the first one counts."""
    rank = -1
    for name, content in headers:
        if name in (GROUP, DEDUP):
            return None
        if name == PRIORITY and rank < 0:  # if there are two the first counts, for the broker too
            rank = _RANKS.get(bytes(content or b""), 0)
    return max(0, rank)


def home_of(headers: Iterable[tuple[str, Buffer | None]]) -> bytes | None:
    """What takes the place of a key where a message of a queue has none: its group, else its deduplication id, as
    both hold within a partition. None: it may go anywhere."""
    dedup = None
    for name, content in headers:
        if name == GROUP:
            return bytes(content or b"")
        if name == DEDUP and dedup is None:
            dedup = bytes(content or b"")
    return dedup


class ArrangedBuilder:
    """As a BatchBuilder, which it fills when it is built."""

    __slots__ = ("_builder", "_ranks", "_records", "places")

    def __init__(self, builder: BatchBuilder) -> None:
        self._builder = builder
        self._ranks: list[int | None] = []
        self._records: list[tuple[Buffer | None, Buffer | None, bytes, int]] = []
        self.places: list[int] | None = None
        """Once it is built: where the first that was added is in the batch, the second, ...; None: the same."""

    @property
    def count(self) -> int:
        """Records so far."""
        return len(self._records)

    def append(
        self,
        value: bytes | None,
        key: bytes | None,
        headers: Iterable[tuple[str, Buffer | None]],
        timestamp_ms: int,
    ) -> None:
        """Add a record. Raises ValueError for a timestamp that no record can have."""
        check_timestamp(timestamp_ms)
        if type(headers) is Asked:
            packed, rank = headers.packed, headers.rank
        else:
            pairs = tuple(headers)
            packed, rank = packed_headers(pairs), rank_of(pairs)
        self._ranks.append(rank)
        self._records.append((value, key, packed, timestamp_ms))

    def build(self) -> bytes:
        """The batch. Once only."""
        order = self._order()
        append, records = self._builder.append, self._records
        for place in order:
            append(*records[place])
        return self._builder.build()

    def _order(self) -> Iterable[int]:
        ranks = [rank for rank in self._ranks if rank is not None]
        order = range(len(self._ranks))
        if len(ranks) < len(order) or len(set(ranks)) < 2:
            return order
        arranged = sorted(order, key=ranks.__getitem__)
        self.places = sorted(order, key=arranged.__getitem__)
        return arranged
