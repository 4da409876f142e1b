"""Prefetching for one partition, with one FETCH in flight and a bounded buffer.

A fetcher has no task: each response callback sends the next request. It resumes at its position after a reconnect.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import chain, repeat
from typing import Protocol

import anyio

from plait.client.messages.types import Received
from plait.client.network.connection import Connection, Reply
from plait.client.network.metadata import PinnedTopic
from plait.client.runtime.backoff import JitteredBackoff
from plait.client.settings import broker_logger
from plait.wire.batch import Record, iterate, read_header, split
from plait.wire.batch.header import LENGTH_END
from plait.wire.errors import OffsetOutOfRange, PlaitError
from plait.wire.filters import Filter
from plait.wire.native.declaration import Request
from plait.wire.native.fields import I63_MAX
from plait.wire.native.requests.core import Fetch, Locate
from plait.wire.native.requests.subscriptions import FetchMatching
from plait.wire.native.responses import Fetched, Located, Ok, read_result

FETCH_BYTES = 1024 * 1024
"""Bytes requested per FETCH."""
FETCH_AHEAD_BYTES = 2 * 1024 * 1024
"""Fetching pauses while a partition has this many unread bytes."""
SLICE_BYTES = 128 * 1024
"""Bytes decoded between yields to the event loop."""
FETCH_WAIT_MS = 5_000
"""Long-poll timeout of a FETCH."""


@dataclass(slots=True)
class Chunk:
    """The batches of one FETCH response. Records before offset `first` are skipped."""

    partition: int
    first: int
    next_offset: int
    batches: memoryview
    namespace: str = ""
    exhausted: bool = False
    """Whether `slices` has been iterated to its end."""

    def slices(self, stop_at: int | None) -> Iterator[Iterator[Received]]:
        """Yield the records from `first` to `stop_at` (exclusive) in slices of about SLICE_BYTES.

        Raises BatchInvalid.
        """
        last = I63_MAX if stop_at is None else stop_at - 1
        start = 0  # the byte position of the current slice
        at = 0  # the byte position of the next batch
        while at < len(self.batches):
            length_end = at + LENGTH_END  # a batch's 4-byte length field counts the bytes after it
            at = length_end + int.from_bytes(self.batches[length_end - 4 : length_end], "big")
            if at - start >= SLICE_BYTES or at >= len(self.batches):
                yield self._messages(self.batches[start:at], last)
                start = at
        self.exhausted = True

    def _messages(self, batches: memoryview, last: int) -> Iterator[Received]:
        records = chain.from_iterable(self._records(batch, last) for batch in split(batches))
        # `map` avoids an extra Python frame per record.
        return map(Received, records, repeat(self.partition), repeat(self.namespace))

    def _records(self, batch: memoryview, last: int) -> Iterable[Record]:
        first = self.first
        header = read_header(batch)
        if header.base_offset >= first and header.last_offset <= last:
            return iterate(batch)
        return (record for record in iterate(batch) if first <= record.offset <= last)


class ChunkReader(Protocol):
    """The interface through which a fetcher reports to its reader."""

    @property
    def nearest(self) -> bool:
        """Whether follower reads are allowed."""

    @property
    def filter(self) -> Filter | None:
        """The server-side filter, if any."""

    def on_chunk(self, fetcher: Fetcher) -> None:
        """Notify the reader that `fetcher` has new records, has failed, or has reached its stop offset."""

    def partitions_seen(self, count: int) -> None:
        """Tell the reader the topic's partition count from a FETCH response (0 if the broker omitted it)."""

    def on_out_of_range(self, fetcher: Fetcher, error: OffsetOutOfRange) -> int | None:
        """Return the offset to resume at after OffsetOutOfRange, or None to fail."""


class Fetcher:
    """One partition's fetch position and prefetch buffer."""

    def __init__(
        self,
        connection: Connection,
        topic: PinnedTopic,
        partition: int,
        start: int,
        reader: ChunkReader,
        stop_at: int | None,
    ) -> None:
        self.topic_name = topic.name
        self.partition = partition
        self._unresolved_start = start if start < 0 else None
        """A negative `start` encodes a position, such as a time. It is kept here until LOCATE gives its offset."""
        self.position = max(start, 0)
        """Offset of the next record to fetch."""
        self.stop_at = stop_at
        self.end_offset = self.position
        """The partition's end offset in the latest response."""
        self.error: PlaitError | None = None
        self.closed = False
        self._connection = connection
        self._topic = topic
        self._reader = reader
        self._chunks: deque[Chunk] = deque()
        self._ahead_bytes = 0
        self._request_id = 0
        """Increases with each request and seek, so that the response to an earlier request is ignored."""
        self._in_flight = False
        self._archive_deadline_s = 0.0
        """When to give up on reads from tiered storage that keep failing, or 0 while none has failed."""
        self._request: Request | None = None
        self._backoff = JitteredBackoff(connection.environment.random)

    @property
    def done(self) -> bool:
        """Whether all records before `stop_at` have been fetched."""
        return self.stop_at is not None and self.position >= self.stop_at

    def pump(self) -> None:
        """Send a FETCH if none is in flight and the buffer has room."""
        if self._in_flight:
            return
        has_ended = self.closed or self.done or self.error is not None
        if has_ended or self._ahead_bytes >= FETCH_AHEAD_BYTES or not self._connection.ready:
            return
        self._in_flight = True
        self._request_id += 1
        request_id = self._request_id
        self._request = self._fetch()
        self._connection.post(self._request, lambda reply: self._on_response(reply, request_id))

    def close(self) -> None:
        self.closed = True
        self._connection.end_poll(self._request)

    def _fetch(self) -> Request:
        """Build the next request: LOCATE while the start is unresolved, and then FETCH."""
        if self._unresolved_start is not None:
            return Locate(self._topic.wire_name, self.partition, self._unresolved_start)
        nearest = self._reader.nearest
        arguments = self._topic.wire_name, self.partition, self.position, FETCH_BYTES, FETCH_WAIT_MS, nearest
        record_filter = self._reader.filter
        if record_filter is not None:
            return FetchMatching(*arguments, record_filter.plain())
        return Fetch(*arguments)

    def take(self) -> Chunk | None:
        """Remove and return the oldest buffered chunk, if any."""
        if not self._chunks:
            return None
        chunk = self._chunks.popleft()
        self._ahead_bytes -= len(chunk.batches)
        self.pump()
        return chunk

    def seek(self, offset: int) -> None:
        """Discard the buffer and fetch from `offset`."""
        self._request_id += 1  # invalidates any in-flight response
        self._connection.end_poll(self._request)
        self._in_flight = False
        self._chunks.clear()
        self._ahead_bytes = 0
        self.position = offset
        self.error = None
        self._unresolved_start = None
        self.pump()

    def _on_response(self, reply: Reply, request_id: int) -> None:
        if request_id != self._request_id or self.closed:
            return
        self._in_flight = False
        if isinstance(reply, Ok) and self._unresolved_start is not None:
            self._located(read_result(Located, reply).offset)
        elif isinstance(reply, Ok):
            self._backoff.reset()
            self._archive_deadline_s = 0.0
            self._fetched(read_result(Fetched, reply), reply.payload)
        elif isinstance(reply, OffsetOutOfRange):
            self._out_of_range(reply)
        elif reply.retriable and not self._gives_up(reply):
            if self._connection.up:  # otherwise fetching resumes on reconnect
                self._connection.timers.call_later(self._backoff.next_s(), self.pump)
        else:
            self.error = reply
            self._reader.on_chunk(self)

    def _gives_up(self, error: PlaitError) -> bool:
        """Return whether to stop retrying, because the broker cannot read old records from tiered storage.

        The first such error is logged. Only a reader with a stop offset gives up, at the client's deadline.
        """
        if error.reason != "archive":
            return False
        is_first_failure = not self._archive_deadline_s
        if is_first_failure:
            self._archive_deadline_s = self._connection.deadline_at_s  # now, plus the client's `deadline_s`
            broker_logger.warning("partition %d: %s", self.partition, error.message)
        return self.stop_at is not None and anyio.current_time() > self._archive_deadline_s

    def _located(self, offset: int) -> None:
        self.position = offset
        self._unresolved_start = None
        # Queue an empty chunk, so that a subscription learns the offset and can commit it before any record comes.
        self._chunks.append(Chunk(self.partition, self.position, self.position, memoryview(b"")))
        self._reader.on_chunk(self)
        self.pump()

    def _fetched(self, fetched: Fetched, batches: memoryview) -> None:
        self.end_offset = fetched.end_offset
        self._reader.partitions_seen(fetched.partitions)
        # The offset can advance without any batches, as when a filter matches no record.
        if fetched.next_offset > self.position:
            if self._chunks and not batches:  # merge empty chunks so that they cannot pile up
                self._chunks[-1].next_offset = fetched.next_offset
            else:
                namespace = self._connection.namespace
                self._chunks.append(Chunk(self.partition, self.position, fetched.next_offset, batches, namespace))
            self._ahead_bytes += len(batches)
            self.position = fetched.next_offset
            self._reader.on_chunk(self)
        self.pump()

    def _out_of_range(self, error: OffsetOutOfRange) -> None:
        resume_at = self._reader.on_out_of_range(self, error)
        if resume_at is not None and resume_at != self.position:
            self.position = resume_at
            if self.done:  # no further response will wake the reader
                self._reader.on_chunk(self)
            self.pump()
        else:
            self.error = error
            self._reader.on_chunk(self)
