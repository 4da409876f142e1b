"""What a scan needs from a queue, shared subscription or topic."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import repeat
from typing import Any, Protocol, TypeVar

from msgspec import Struct

from plait.wire import Buffer
from plait.wire.batch import Record, iterate, split

T = TypeVar("T")
OFFSET_MAX = (1 << 63) - 1
Batch = Iterable[tuple[Record, Any]]
"""Records in offset order, each with its delivery state in the source's own form, or None in a topic."""


class Chunk(Struct, frozen=True):
    """The result of one read. It may begin before the requested offset, and hold more or less than was asked."""

    batches: Sequence[Batch]
    next_offset: int
    """The read covered all offsets before this one."""
    size_bytes: int
    """As transferred, so possibly compressed."""

    @classmethod
    def fetched(cls, buffers: Iterable[Buffer], next_offset: int) -> Chunk:
        """Wrap a topic's batches. They are decompressed only when iterated."""
        batches = [batch for buffer in buffers for batch in split(buffer)]
        return cls([zip(iterate(each), repeat(None)) for each in batches], next_offset, sum(map(len, batches)))

    @classmethod
    def peeked(cls, messages: Sequence[tuple[Record, Any]], after: Sequence[int] | None) -> Chunk:
        """Wrap a page of PEEK, whose cursor is `after`."""
        size_bytes = sum(size_of(record) for record, _ in messages)
        return cls([messages], OFFSET_MAX if after is None else after[1], size_bytes)


class Bounds(Protocol):
    @property
    def offset(self) -> int: ...
    @property
    def start(self) -> int: ...
    @property
    def end(self) -> int: ...


class Source(Protocol):
    async def locate(self, partition: int, at: str | int) -> Bounds:
        """Find the offset of "start", or of the first record at or after a Unix time in milliseconds."""

    async def read(self, partition: int, offset: int, count: int, max_bytes: int) -> Chunk:
        """Read forward from `offset`. A queue goes by `count`, and a topic by `max_bytes`."""

    async def offload(self, work: Callable[[], T]) -> T:
        """Run `work`, which decodes a chunk and can take seconds."""

    def now_s(self) -> float:
        """Read a monotonic clock."""


def size_of(record: Record) -> int:
    return len(record.value or b"") + len(record.key or b"") + len(record.packed_headers)
