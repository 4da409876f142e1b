"""Lets concurrent Metadata requests share the work of describing partitions.

A request reuses only what was read after it began, so sharing never makes an answer outdated, and nothing has to
be invalidated. A *chunk* is the encoded description of a range of one topic's partitions. It contains no names,
and so is the same for every user. Each request checks its own rights.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from gateways.kafka.codec import EncodedArray

CHUNKS_MAX = 20_000
"""Maximum chunks that are kept while requests overlap. A chunk takes up to 5 kB."""


class ChunkKey(NamedTuple):
    version: int
    topic_id: int
    partitions: range


class _Chunk(NamedTuple):
    last_reader: int
    """The latest request that had begun when the partitions were read."""
    encoded: EncodedArray


class SharedPartitions:
    """The encoded partitions of one listener's running requests."""

    def __init__(self) -> None:
        self._chunks: dict[ChunkKey, _Chunk] = {}
        self._last_reader = 0
        self._readers = 0

    @contextmanager
    def reading(self) -> Iterator[int]:
        """Begin a request, and return its number for `get`."""
        self._last_reader += 1
        self._readers += 1
        try:
            yield self._last_reader
        finally:
            self._readers -= 1
            if not self._readers:
                self._chunks.clear()

    def get(self, reader: int, key: ChunkKey, read: Callable[[], EncodedArray]) -> EncodedArray:
        """Return a chunk that was read after request number `reader` began, and call `read` if there is none."""
        chunk = self._chunks.get(key)
        if chunk is not None and reader <= chunk.last_reader:
            return chunk.encoded
        encoded = read()
        if self._readers > 1:
            if len(self._chunks) >= CHUNKS_MAX:
                self._chunks.clear()
            self._chunks[key] = _Chunk(self._last_reader, encoded)
        return encoded
