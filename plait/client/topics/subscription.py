"""Stream subscriptions: topic readers that commit offsets and resume from them."""

from __future__ import annotations

import contextlib
import weakref
from collections.abc import Sequence
from functools import partial
from types import TracebackType
from typing import TypeVar

import anyio
from msgspec.structs import replace

from plait.client.messages.types import Received
from plait.client.network.connection import Connection, Reply
from plait.client.runtime.event_loop import is_orderly
from plait.client.runtime.future import Future
from plait.client.topics.fetcher import Chunk
from plait.client.topics.reader import Position, Reader, locate
from plait.client.topics.seek_watcher import SeekWatcher
from plait.wire.errors import BadRequest, NotFound, PlaitError, StaleGeneration
from plait.wire.filters import Filter
from plait.wire.native.features import FEATURE_LAG, POSITIONS_MAX
from plait.wire.native.requests.core import Commit, Lag, MemberCommit
from plait.wire.native.requests.transactions import CommitInTransaction
from plait.wire.native.responses import Counted, Empty, Located

C = TypeVar("C", bound=Commit | MemberCommit | CommitInTransaction)
AUTO_COMMIT_S = 1.0
"""Default auto-commit interval."""


class Subscription(Reader):
    """A topic reader with durable, named offsets, created by `Topic.subscribe`.

        async with topic.subscribe("billing") as subscription:
            async for message in subscription:
                ...

    Delivery is at least once. A message counts as processed when the loop requests the next one. Offsets are
    committed every `auto_commit_s` seconds and on leaving the block, or only by `commit` if `auto_commit_s` is
    None. Without a committed offset, reading starts at `from_`; partitions added later are read from their
    beginning. Concurrent readers with the same name each receive all messages, unless they use `group=True`.
    """

    def __init__(
        self,
        connection: Connection,
        topic: str,
        name: str,
        partitions: Sequence[int] | None,
        from_: Position | dict[int, Position],
        auto_commit_s: float | None,
        nearest: bool,
        record_filter: Filter | None = None,
    ) -> None:
        super().__init__(
            connection, topic, partitions, from_, to_end=False, nearest=nearest, record_filter=record_filter
        )
        self.name = name
        self._manual_partitions = bool(partitions)
        self._auto_commit_s = auto_commit_s
        self._next: dict[int, int] = {}
        """The offset after the last message known to be processed, or else a pending start, by partition."""
        self._last_message: Received | None = None
        """The message most recently returned to the application."""
        self._chunk: Chunk | None = None
        self._committed: dict[int, int] = {}
        self._auto_commit: Future[None] | None = None
        """The in-flight auto-commit. Explicit commits wait for it, since the broker could reorder the two."""
        self._seek_watcher = SeekWatcher(connection, self._topic, self)
        self._ready_partition = -1
        """The partition of the last `take_ready` result, or -1 if a seek invalidated those messages."""

    async def commit(self) -> None:
        """Commit all messages received so far, including the current one, and wait until the commit is durable.

        A concurrent `Topic.seek_subscription` takes precedence over the commit. Raises PlaitError.
        """
        self._connection.check_usable()
        self._mark_processed()  # so that an auto-commit cannot commit a lower offset meanwhile
        await self._commit(self._positions_now(with_current=True))

    @property
    def auto_commits(self) -> bool:
        """Whether auto-commit is enabled."""
        return self._auto_commit_s is not None

    def uncommitted(self) -> list[Commit | MemberCommit]:
        """Build the requests that `commit` would send, for use in a transaction."""
        self._mark_processed()
        changed = self._changed(self._positions_now(with_current=True))
        return [
            self._commit_request(changed[at : at + POSITIONS_MAX]) for at in range(0, len(changed), POSITIONS_MAX)
        ]

    def committed(self, request: Commit | MemberCommit) -> None:
        """Record that `request` is committed, unless a seek has superseded it."""
        if request.sought == self._seek_watcher.seek_epoch:
            self._record_committed(list(request.positions))

    async def lag(self) -> dict[int, int]:
        """Return the number of records that this reader has not yet yielded, by partition."""
        await self.start()
        self._follow_partitions(await self._topic.refresh())
        positions = self._positions_now(with_current=True)
        return {
            partition: await self._lag(partition, positions.get(partition, 0)) for partition in self._partitions
        }

    async def _lag(self, partition: int, offset: int) -> int:
        if not self._connection.supports(FEATURE_LAG):  # a broker of 0.5.0
            located = await locate(self._connection, self._topic, partition, "end")
            return max(0, located.end - max(offset, located.start))
        counted = await self._connection.request(lambda: Lag(self._topic.wire_name, partition, offset), Counted)
        return counted.count

    async def seek(self, to: Position, partition: int | None = None) -> None:
        """Move this reader to `to` in one or all partitions. The next commit stores the new position.

        Raises BadRequest for an invalid position or a partition that this reader does not read.
        """
        await self.start()
        assert self._fetching is not None, "started"
        self._follow_partitions(await self._topic.refresh())
        for each in self._partitions if partition is None else [partition]:
            if each not in self._fetching.fetchers:
                raise BadRequest(f"This subscription does not read partition {each} of {self._name!r}.")
            self._resume_at(each, self._offset_at(await locate(self._connection, self._topic, each, to)))

    def _resume_at(self, partition: int, offset: int) -> None:
        assert self._fetching is not None, "started"
        self._next[partition] = offset
        if self._last_message is not None and self._last_message.partition == partition:
            self._last_message = None
        if self._ready_partition == partition:
            self._ready_partition = -1
        if self._chunk is not None and self._chunk.partition == partition:
            self._current, self._slices = iter(()), iter(())
            self._chunk = None
        self._fetching.fetchers[partition].seek(offset)

    async def start(self) -> None:
        """Load committed offsets and begin fetching. Iteration calls this automatically. Raises PlaitError."""
        if self._fetching is None:
            await super().start()
            self._begin_auto_commit()

    async def aclose(self) -> None:
        """Commit the processed messages (unless `auto_commit_s` is None) and stop fetching."""
        try:
            if self._auto_commit_s is not None and not self._closed:
                await self._commit_on_close(with_current=False)
        finally:
            await self._end()

    def take_ready(self, limit: int) -> list[Received]:
        """Return up to `limit` prefetched messages without waiting. See `Reader.take_ready`."""
        self._ready_partition = self._chunk.partition if self._chunk is not None else -1
        return super().take_ready(limit)

    def mark_delivered(self, message: Received) -> bool:
        """Record that the application received a `take_ready` message. Return False if a seek made it stale."""
        if self._ready_partition != message.partition:
            return False
        self._last_message = message
        return True

    def on_seek(self, positions: dict[int, int]) -> None:
        """Resume at the offsets set by `Topic.seek_subscription`."""
        for partition, offset in positions.items():
            if self._fetching is not None and partition in self._fetching.fetchers:
                self._committed[partition] = offset
                self._resume_at(partition, offset)
            else:
                self._seek_watcher.moved(partition, offset)

    def __aiter__(self) -> Subscription:
        return self

    async def __anext__(self) -> Received:
        if not self._stopped and not self._connection.closed:
            for message in self._current:
                self._last_message = message
                return message
        while True:
            await self._next_slice()
            for message in self._current:
                self._last_message = message
                return message

    async def __aenter__(self) -> Subscription:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is None:
            # On a normal exit, the current message counts as processed too.
            try:
                if self._auto_commit_s is not None:
                    self._mark_processed()
                    await self._commit_on_close(with_current=True)
            finally:
                await self._end()
        elif is_orderly(error):
            with contextlib.suppress(PlaitError):  # do not mask the block's own exception
                await self.aclose()
        else:
            await self._end()

    async def _commit_on_close(self, *, with_current: bool) -> None:
        try:
            await self._commit(self._positions_now(with_current=with_current))
        except NotFound as error:
            if error.topic_id is None:  # otherwise the topic is gone, and no offset is left to save
                raise

    async def _end(self) -> None:
        self._seek_watcher.close()
        await super().aclose()

    def _begin_auto_commit(self) -> None:
        if self._auto_commit_s is not None:
            _schedule_auto_commit(weakref.ref(self), self._connection, self._auto_commit_s)

    async def _next_slice(self) -> None:
        self._mark_processed()  # requesting the next message marks earlier ones as processed
        try:
            await super()._next_slice()
        except StopAsyncIteration:
            if self._stopped and self.auto_commits and not self._closed:
                await self._commit_on_close(with_current=False)
            raise

    def _chunk_taken(self, chunk: Chunk) -> None:
        self._mark_processed()
        self._chunk = chunk
        if not chunk.batches:  # all records were aborted or filtered out
            self._next[chunk.partition] = chunk.next_offset

    def _chunk_done(self) -> None:
        """Advance the offset to commit past filtered or removed records at the end of a FETCH response."""
        chunk = self._chunk
        if chunk is not None and chunk.exhausted and chunk.partition in self._next:
            self._next[chunk.partition] = max(self._next[chunk.partition], chunk.next_offset)
            self._chunk = None

    def _mark_processed(self) -> None:
        """Mark the most recently returned message as processed."""
        if self._chunk is not None:
            partition = self._chunk.partition
            if self._last_message is not None:
                self._next[partition] = self._last_message.offset + 1
            self._last_message = None

    async def _positions(self) -> dict[int, int]:
        known = await self._seek_watcher.fetch_committed()
        self._committed = {partition: known[partition] for partition in self._partitions if partition in known}
        return {partition: await self._start_of(partition, known) for partition in self._partitions}

    async def _start_of(self, partition: int, committed: dict[int, int]) -> int:
        """Return the offset or pending start at which to read a partition."""
        if partition in committed:
            return committed[partition]
        found = await self._locate_start(partition, self._initial_position(partition, committed))
        return self._offset_at(found) if isinstance(found, Located) else found

    def _initial_position(self, partition: int, committed: dict[int, int]) -> Position:
        """Choose where to start in a partition that has no committed offset."""
        if isinstance(self._from, dict):
            return self._from.get(partition, "beginning")
        # The first commit covers all partitions, so higher ones are newer than the subscription. That does not
        # hold for programs that divide the partitions among themselves.
        added = not self._manual_partitions and partition > max(committed, default=partition)
        return "beginning" if added else self._from

    def _start_partition(self, partition: int, start: int) -> None:
        start = self._next[partition] = self._seek_watcher.corrected(partition, start)
        super()._start_partition(partition, start)

    def _offset_at(self, located: Located) -> int:
        """Clamp an offset to the partition's range, so that an unreadable offset is never committed."""
        return min(max(located.offset, located.start), located.end)

    def _positions_now(self, *, with_current: bool) -> dict[int, int]:
        positions = dict(self._next)
        if self._last_message is not None:
            positions[self._last_message.partition] = self._last_message.offset + (1 if with_current else 0)
        return positions

    async def _commit(self, positions: dict[int, int]) -> None:
        with anyio.move_on_after(self._connection.deadline_s):
            while self._auto_commit is not None:
                await self._auto_commit.wait_done()
        changed = self._changed(positions)
        for at in range(0, len(changed), POSITIONS_MAX):
            part = changed[at : at + POSITIONS_MAX]
            request = self._commit_request(part)
            try:
                await self._connection.request(partial(self._pinned, request), Empty)
            except StaleGeneration as error:
                if not error.sought:
                    raise
                return  # a seek takes precedence
            self.committed(request)

    def _changed(self, positions: dict[int, int]) -> list[tuple[int, int]]:
        return [(each, offset) for each, offset in positions.items() if self._committed.get(each) != offset]

    def _commit_processed(self) -> None:
        """Send an auto-commit without waiting. The next one makes up for any failure."""
        positions = self._positions_now(with_current=False)
        changed = self._changed(positions)[:POSITIONS_MAX]
        if changed and self._connection.up and self._auto_commit is None:
            future = self._auto_commit = Future()
            request = self._commit_request(changed)

            def on_response(reply: Reply) -> None:
                self._auto_commit = None
                if not isinstance(reply, PlaitError):
                    self.committed(request)
                future.resolve(None)

            self._connection.post(self._pinned(request), on_response)

    def _commit_request(self, positions: list[tuple[int, int]]) -> Commit | MemberCommit:
        return Commit(self.name, self._name, positions, self._seek_watcher.seek_epoch)

    def _pinned(self, request: C) -> C:
        """Add the topic's id to a commit, so that the broker rejects it if the topic was recreated."""
        return replace(request, name=self._topic.wire_name)

    def _record_committed(self, positions: list[tuple[int, int]]) -> None:
        self._committed.update(positions)


def _schedule_auto_commit(reference: weakref.ref[Subscription], connection: Connection, every_s: float) -> None:
    """Auto-commit periodically until the subscription is closed or garbage-collected."""

    def tick() -> None:
        subscription = reference()
        if subscription is not None and not subscription._closed:
            subscription._commit_processed()
            connection.timers.call_later(every_s, tick)

    connection.timers.call_at(anyio.current_time() + every_s, tick)
