"""The topic reader, used for replay and as the base of subscriptions."""

from __future__ import annotations

import logging
import weakref
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from itertools import islice
from math import ceil
from types import TracebackType
from typing import Literal

import anyio
from anyio.lowlevel import checkpoint

from plait.client.messages.types import Received
from plait.client.network.connection import Connection, closed_error
from plait.client.network.metadata import PinnedTopic
from plait.client.runtime.instants import unix_ms
from plait.client.topics.fetcher import Chunk, Fetcher
from plait.wire.errors import BadRequest, NotFound, OffsetOutOfRange
from plait.wire.filters import Filter
from plait.wire.native.pending import LOG_TIME, OFFSET, TIMESTAMP, pending_start
from plait.wire.native.requests.core import Locate
from plait.wire.native.responses import Located

_logger = logging.getLogger("plait")

Position = int | datetime | Literal["beginning", "end"]
"""A start position: an offset, an aware datetime (the first record at or after it), "beginning" or "end"."""
LOCATE_RECHECK_S = 2.0
"""How long a reader waits for a start offset before it asks again which partitions are unavailable."""


class FetcherSet:
    """A reader's fetchers, registered as a connection listener.

    This is separate from `Reader` so that an unclosed reader can be garbage-collected, which stops its fetchers.
    """

    def __init__(
        self, connection: Connection, nearest: bool, record_filter: Filter | None = None, *, endless: bool = False
    ) -> None:
        """`nearest` allows follower reads. A group's member sets `endless`, because it may get more partitions."""
        self.connection = connection
        self.nearest = nearest or bool(connection.rack)
        self.filter = record_filter
        self.error: Exception | None = None
        """The error that ended reading."""
        self._endless = endless
        self.fetchers: dict[int, Fetcher] = {}
        self.skipped_records = 0
        self.on_partitions: weakref.WeakMethod[Callable[[int], None]] | None = None
        """Receives the topic's partition count from each response."""
        self._ready: dict[Fetcher, None] = {}
        """The fetchers that may have a chunk or an error, in the order in which `take` visits them."""
        self._wake: anyio.Event | None = None
        connection.listeners[self] = None

    def on_connect(self) -> None:
        for fetcher in self.fetchers.values():
            fetcher.pump()

    def on_disconnect(self) -> None:
        self.notify()

    def on_chunk(self, fetcher: Fetcher) -> None:
        self._ready[fetcher] = None
        self.notify()

    def add(self, topic: PinnedTopic, partition: int, start: int, stop_at: int | None = None) -> None:
        fetcher = self.fetchers[partition] = Fetcher(self.connection, topic, partition, start, self, stop_at)
        fetcher.pump()

    def partitions_seen(self, count: int) -> None:
        if self.on_partitions is None:
            return
        callback = self.on_partitions()  # None once the reader is garbage-collected
        if callback is not None:
            callback(count)

    def on_out_of_range(self, fetcher: Fetcher, error: OffsetOutOfRange) -> int | None:
        """Count the records that retention removed, and return the log start offset, at which to resume.

        Return None if the error has another cause, such as a position beyond the end of the log.
        """
        start = error.start
        if type(start) is not int or start <= fetcher.position:
            return None
        self.skipped_records += start - fetcher.position
        _logger.warning(
            "Offsets %d to %d of partition %d of %s were removed before they were read; raise its retention.",
            fetcher.position,
            start - 1,
            fetcher.partition,
            fetcher.topic_name,
        )
        return start

    def take(self) -> Chunk | None:
        """Return the next fetched batches, round-robin across partitions. Raises a failed fetcher's error."""
        if self.error is not None:
            raise self.error
        while self._ready:
            fetcher = next(iter(self._ready))
            del self._ready[fetcher]
            chunk = fetcher.take()
            if chunk is not None:
                self._ready[fetcher] = None  # move to the back for fairness
                return chunk
            if fetcher.error is not None:
                if isinstance(fetcher.error, NotFound):  # permanent, so later calls must raise too
                    self.error = fetcher.error
                raise fetcher.error
        return None

    @property
    def done(self) -> bool:
        """Whether every fetcher has reached its stop offset."""
        return not self._endless and all(fetcher.done for fetcher in self.fetchers.values())

    def drop(self, partition: int) -> None:
        """Stop fetching a partition and discard its buffer."""
        fetcher = self.fetchers.pop(partition, None)
        if fetcher is not None:
            fetcher.close()
            self._ready.pop(fetcher, None)

    def fail(self, error: Exception) -> None:
        """Make `take` raise `error` from now on."""
        self.error = error
        self.notify()

    async def wait(self) -> None:
        """Wait until `take` may return a chunk. Raises Unavailable or Closed."""
        error = self.connection.outage_error
        if error is not None:
            raise error
        self._wake = anyio.Event()
        await self._wake.wait()

    def close(self) -> None:
        self.connection.listeners.pop(self, None)
        for fetcher in self.fetchers.values():
            fetcher.close()
        self.notify()

    def notify(self) -> None:
        if self._wake is not None:
            self._wake.set()


class Reader:
    """An iterator over a topic that commits no offsets: `async for message in topic.read(...)`.

    Messages are ordered within each partition only. With `to_end`, iteration stops at the end offsets seen when
    reading began. Records that retention removes before they are read are counted in `skipped_records`. To stop
    early, use `async with` or drop the reader.

    With `nearest`, the connected node serves reads from its own replica if it has one. Such follower reads may
    lag, but never return records that the leader lacks. With a filter, the broker sends only matching messages.

    A reader of all partitions also reads those added later, from their beginning (except with `to_end`). It raises
    NotFound if the topic is deleted, even if another topic has taken its name.
    """

    def __init__(
        self,
        connection: Connection,
        name: str,
        partitions: Sequence[int] | None,
        from_: Position | dict[int, Position],
        to_end: bool,
        nearest: bool = False,
        record_filter: Filter | None = None,
    ) -> None:
        self._connection = connection
        self._filter = record_filter
        self._name = name
        self._topic = PinnedTopic(connection, name)
        """Adds the topic's id to requests, so that they fail if the topic is recreated."""
        self._reads_all = partitions is None
        self._partitions = list(partitions or ())
        self._from = from_
        self._to_end = to_end
        self._nearest = nearest
        self._fetching: FetcherSet | None = None
        self._current: Iterator[Received] = iter(())
        """The unread messages of the current slice. A FETCH response (a chunk) is decoded one slice at a time."""
        self._slices: Iterator[Iterator[Received]] = iter(())  # the current chunk's remaining slices
        self._stop_at: dict[int, int] = {}  # with `to_end`: each partition's end offset
        self._closed = False
        self._stopped = False

    @property
    def skipped_records(self) -> int:
        """The number of records that retention removed before they were read."""
        return self._fetching.skipped_records if self._fetching is not None else 0

    async def start(self) -> None:
        """Resolve the start offsets and begin fetching. Iteration calls this automatically. Raises PlaitError."""
        if self._fetching is not None:
            return
        if self._closed:
            raise closed_error()
        count = await self._topic.refresh()
        if self._reads_all:
            self._partitions = list(range(count))
        positions = await self._positions()
        fetching = self._fetching = FetcherSet(self._connection, self._nearest, self._filter)
        # Stop the fetchers if this reader is garbage-collected without being closed.
        finalizer = weakref.finalize(self, self._connection.schedule_cleanup, fetching.close)
        finalizer.atexit = False
        fetching.on_partitions = weakref.WeakMethod(self._follow_partitions)
        for partition, start in positions.items():
            self._start_partition(partition, start)

    def stop(self) -> None:
        """End iteration after the current message. Safe to call from a signal handler or any thread.

        A subscription with auto-commit commits that message as the loop ends. A stopped reader cannot restart.
        """
        self._stopped = True
        if self._fetching is not None:
            self._connection.timers.call_threadsafe(self._fetching.notify)

    async def aclose(self) -> None:
        """Stop fetching."""
        self._closed = True
        self._stop_fetching()

    def _stop_fetching(self) -> None:
        self._current = iter(())
        self._slices = iter(())
        if self._fetching is not None:
            self._fetching.close()

    def take_ready(self, limit: int) -> list[Received]:
        """Return up to `limit` prefetched messages without waiting or advancing the offset to commit."""
        return list(islice(self._current, limit))

    def mark_delivered(self, message: Received) -> bool:
        """Mark a message from `take_ready` as delivered. Return False if it is stale and must be skipped.

        Subscriptions override this. A plain reader commits no offsets, so it has nothing to record.
        """
        return True

    def __aiter__(self) -> Reader:
        return self

    async def __anext__(self) -> Received:
        # A `for` that returns at once takes the next item, if any, and is faster than calling `next`.
        if not self._stopped and not self._connection.closed:
            for message in self._current:
                return message
        while True:
            await self._next_slice()
            for message in self._current:
                return message

    async def __aenter__(self) -> Reader:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.aclose()

    async def _next_slice(self) -> None:
        """Wait for more fetched messages and put them in `_current`. Raises StopAsyncIteration at the end."""
        if self._fetching is None:
            if self._stopped:
                raise StopAsyncIteration
            await self.start()
            assert self._fetching is not None, "started"
        await checkpoint()
        while not self._closed and not self._stopped:
            self._connection.check_usable()
            for messages in self._slices:  # takes only the next slice, if any
                self._current = messages
                return
            self._chunk_done()
            chunk = self._fetching.take()
            if chunk is not None:
                self._chunk_taken(chunk)
                self._slices = chunk.slices(self._stop_at.get(chunk.partition))
            elif self._fetching.done:
                break
            else:
                await self._fetching.wait()
        raise StopAsyncIteration

    def _follow_partitions(self, count: int) -> None:
        """Start reading the partitions that were added to the topic."""
        if self._reads_all and not self._to_end and not self._closed:
            for partition in range(len(self._partitions), count):
                self._partitions.append(partition)
                self._start_partition(partition, start=0)

    def _start_partition(self, partition: int, start: int) -> None:
        assert self._fetching is not None, "started"
        self._fetching.add(self._topic, partition, start, self._stop_at.get(partition))

    def _chunk_taken(self, chunk: Chunk) -> None:
        """Subclass hook, called before the messages of a FETCH response are read."""

    def _chunk_done(self) -> None:
        """Subclass hook, called once the messages of a FETCH response have been read."""

    async def _positions(self) -> dict[int, int]:
        """Return each partition's start offset and, with `to_end`, record its stop offset."""
        starts: dict[int, int] = {}
        for partition in self._partitions:
            position = self._from.get(partition, "beginning") if isinstance(self._from, dict) else self._from
            if self._to_end:
                located = await locate(self._connection, self._topic, partition, position)
                starts[partition] = located.offset
                self._stop_at[partition] = located.end
                continue
            located_or_pending = await self._locate_start(partition, position)
            if isinstance(located_or_pending, Located):
                starts[partition] = located_or_pending.offset
            else:
                # The partition is unavailable. An explicit offset can be used as it is. Any other position stays
                # a pending start, which the fetcher resolves once the partition is back.
                starts[partition] = position if isinstance(position, int) else located_or_pending
        return starts

    async def _locate_start(self, partition: int, position: Position) -> Located | int:
        """Resolve a start position.

        If the partition is unavailable, return a "pending start" instead: a negative number that encodes the
        position, which the fetcher resolves once the partition is back.
        """
        start, at_ms = encode_position(position)
        began_ms = 1_000 * anyio.current_time()
        # Make up to two attempts: a brief one, and after refreshing `unavailable`, one without a time limit. That
        # one returns or raises, so only the `break` leads to the code after the loop.
        for limit_s in (LOCATE_RECHECK_S, None):
            if partition in self._topic.unavailable:
                break
            with anyio.move_on_after(limit_s):
                return await locate(self._connection, self._topic, partition, position)
            await self._topic.refresh()
        if start == "end":
            # The end may have moved on by the time the partition is back. So start at the first record that is
            # stored after this call began, by the broker's clock.
            return pending_start(LOG_TIME, ceil(began_ms + self._topic.clock_offset_ms))
        is_datetime = at_ms >= 0
        if is_datetime:
            return pending_start(TIMESTAMP, at_ms)
        return pending_start(OFFSET, start if isinstance(start, int) else 0)  # "beginning" is offset 0


async def locate(connection: Connection, name: str | PinnedTopic, partition: int, position: Position) -> Located:
    """Resolve a position to an offset, along with the partition's start and end. Raises PlaitError."""
    start, at_ms = encode_position(position)
    keyword = "start" if start == "beginning" else "end"  # for an explicit offset, either would do
    is_datetime = at_ms >= 0
    at = at_ms if is_datetime else keyword
    topic = PinnedTopic(connection, name) if isinstance(name, str) else name
    located = await connection.request(lambda: Locate(topic.wire_name, partition, at), Located)
    # An offset needs no resolving. The request was only for the partition's start and end.
    if type(position) is int:
        return Located(position, located.start, located.end)
    return located


def encode_position(position: Position) -> tuple[str | int, int]:
    """Encode a datetime as ("beginning", Unix ms), and any other position as (position, -1). Raises BadRequest."""
    if isinstance(position, datetime):
        if position.tzinfo is None:
            raise BadRequest(
                "A time position must be an aware datetime: use datetime.now(UTC), not datetime.now()."
            )
        return "beginning", max(0, int(unix_ms(position)))
    if position in ("beginning", "end") or (type(position) is int and position >= 0):
        return position, -1
    raise BadRequest(f'A position must be an offset, a datetime, "beginning" or "end", got {position!r}.')
