"""A named, durable position over a topic: reading goes on where it was committed."""

from __future__ import annotations

import contextlib
import weakref
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from types import TracebackType
from typing import TypeVar

import anyio

from plait.client.connection import Connection, Reply
from plait.client.fetcher import Chunk
from plait.client.future import Answer
from plait.client.messages import Received
from plait.client.reader import Position, Reader, locate
from plait.client.seek_watcher import Seeking
from plait.wire.errors import BadRequest, NotFound, PlaitError, StaleGeneration
from plait.wire.filters import Filter
from plait.wire.messages import POSITIONS_MAX, Commit, Located, MemberCommit, Nothing
from plait.wire.transactions import CommitInTransaction

C = TypeVar("C", bound=Commit | MemberCommit | CommitInTransaction)
AUTO_COMMIT_S = 1.0
"""Default of the time between two commits that the subscription makes by itself."""


class Subscription(Reader):
    """Messages of a topic, each subscription's name with its own position. Made by `Topic.subscribe`.

        async with topic.subscribe("billing") as subscription:
            async for message in subscription:
                ...

    A message counts as processed when the loop asks for the next one. Processed positions are committed every
    `auto_commit_s` seconds and when the block is left, so that after a crash at most that much comes again: at
    least once, never skipped. With `auto_commit_s=None` only `commit` commits. Where nothing was committed yet,
    reading begins at `from_`; partitions added later are read from their beginning. Two readers of one name at a
    time each get all messages.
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
        wanted: Filter | None = None,
    ) -> None:
        super().__init__(connection, topic, partitions, from_, to_end=False, nearest=nearest, wanted=wanted)
        self.name = name
        self._manual_partitions = bool(partitions)
        self._auto_commit_s = auto_commit_s
        self._next: dict[int, int] = {}
        """Offset behind the last chunk that was wholly given out, by partition."""
        self._given: Received | None = None
        """The last message given out."""
        self._chunk: Chunk | None = None
        self._committed: dict[int, int] = {}
        self._timed: Answer[None] | None = None
        """The timer's commit that is not answered: what was sent behind it could be carried out before it."""
        self._seeking = Seeking(connection, self._topic, self)
        self._ready_partition = -1
        """Whose messages `take_ready` gave last; -1: they are not to be given out any more."""

    async def commit(self) -> None:
        """Commit everything given out so far, the message in hand included. Returns once that is on disk; or, if
        the subscription was set to another place meanwhile, without having changed that."""
        self._leave_chunk()  # it counts as processed: the timer must not commit less meanwhile
        await self._commit(self._positions_now(with_current=True))

    @property
    def commits_by_itself(self) -> bool:
        """Whether positions are committed without being asked."""
        return self._auto_commit_s is not None

    def uncommitted(self) -> list[Commit | MemberCommit]:
        """What `commit` would ask for now, for somebody else to ask."""
        self._leave_chunk()
        changed = self._changed(self._positions_now(with_current=True))
        return [
            self._commit_request(changed[at : at + POSITIONS_MAX]) for at in range(0, len(changed), POSITIONS_MAX)
        ]

    def committed(self, request: Commit | MemberCommit) -> None:
        """Somebody has asked for it, and it was done, unless the subscription was set to another place since."""
        if request.sought == self._seeking.sought:
            self._noted(list(request.positions))

    async def lag(self) -> dict[int, int]:
        """Records in each partition that this reader has not given out yet."""
        await self.start()
        self._follow_partitions(await self._topic.refresh())
        positions = self._positions_now(with_current=True)
        lag = {}
        for partition in self._partitions:
            located = await locate(self._connection, self._topic, partition, "end")
            lag[partition] = max(0, located.end - max(positions.get(partition, 0), located.start))
        return lag

    async def seek(self, to: Position, partition: int | None = None) -> None:
        """Go on at another place, in one partition or all; committed by the next commit."""
        await self.start()
        assert self._fetching is not None, "started"
        self._follow_partitions(await self._topic.refresh())
        for each in self._partitions if partition is None else [partition]:
            if each not in self._fetching.fetchers:
                raise BadRequest(f"This subscription does not read partition {each} of {self._name!r}.")
            self._go_on(each, self._offset_at(await locate(self._connection, self._topic, each, to)))

    def _go_on(self, partition: int, offset: int) -> None:
        assert self._fetching is not None, "started"
        self._next[partition] = offset
        if self._given is not None and self._given.partition == partition:
            self._given = None
        if self._ready_partition == partition:
            self._ready_partition = -1
        if self._chunk is not None and self._chunk.partition == partition:
            self._current, self._portions = iter(()), iter(())
            self._chunk = None
        self._fetching.fetchers[partition].seek(offset)

    async def start(self) -> None:
        """Find the committed positions and begin to fetch; iterating does it by itself."""
        if self._fetching is None:
            await super().start()
            self._begin_auto_commit()

    async def aclose(self) -> None:
        """Commit what was processed (unless `auto_commit_s` is None) and stop fetching."""
        try:
            if self._auto_commit_s is not None and not self._closed:
                await self._commit_on_close(with_current=False)
        finally:
            await self._end()

    def take_ready(self, limit: int) -> list[Received]:
        """See Reader."""
        self._ready_partition = self._chunk.partition if self._chunk is not None else -1
        return super().take_ready(limit)

    def gave(self, message: Received) -> bool:
        """A message of `take_ready` is given out: it is the one in hand, unless it was sought away from."""
        if self._ready_partition != message.partition:
            return False
        self._given = message
        return True

    def was_sought(self, positions: dict[int, int]) -> None:
        """Somebody has set the subscription to another place: go on there."""
        for partition, offset in positions.items():
            if self._fetching is not None and partition in self._fetching.fetchers:
                self._committed[partition] = offset
                self._go_on(partition, offset)
            else:
                self._seeking.moved(partition, offset)

    def __aiter__(self) -> Subscription:
        return self

    async def __anext__(self) -> Received:
        for message in self._current:
            self._given = message
            return message
        while True:
            await self._next_portion()
            for message in self._current:
                self._given = message
                return message

    async def __aenter__(self) -> Subscription:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is None:
            # The block was left in peace: the loop is done with the message in hand, too.
            try:
                if self._auto_commit_s is not None:
                    self._leave_chunk()
                    await self._commit_on_close(with_current=True)
            finally:
                await self._end()
        elif isinstance(error, Exception):
            with contextlib.suppress(PlaitError):  # the block's own error is on its way and says more
                await self.aclose()
        else:
            await self._end()

    async def _commit_on_close(self, *, with_current: bool) -> None:
        try:
            await self._commit(self._positions_now(with_current=with_current))
        except NotFound as error:
            if "topic_id" not in error.details:  # otherwise the topic is gone, and no offset is left to save
                raise

    async def _end(self) -> None:
        self._seeking.close()
        await super().aclose()

    def _begin_auto_commit(self) -> None:
        if self._auto_commit_s is not None:
            _commit_again(weakref.ref(self), self._connection, self._auto_commit_s)

    async def _next_portion(self) -> None:
        self._leave_chunk()  # the loop asks for the next message: all before it are processed
        await super()._next_portion()

    def _chunk_taken(self, chunk: Chunk) -> None:
        self._leave_chunk()
        self._chunk = chunk
        if not chunk.batches:  # it was all given up by whoever published it
            self._next[chunk.partition] = chunk.next_offset

    def _chunk_done(self) -> None:
        """What follows its last message is not wanted, or not there any more: it counts as processed, too."""
        chunk = self._chunk
        if chunk is not None and chunk.given_out and chunk.partition in self._next:
            self._next[chunk.partition] = max(self._next[chunk.partition], chunk.next_offset)
            self._chunk = None

    def _leave_chunk(self) -> None:
        """Note how far the chunk in hand was given out."""
        if self._chunk is not None:
            partition = self._chunk.partition
            if self._given is not None:
                self._next[partition] = self._given.offset + 1
            self._given = None

    async def _positions(self) -> dict[int, int]:
        known = await self._seeking.stored()
        self._committed = {partition: known[partition] for partition in self._partitions if partition in known}
        found = dict(self._committed)
        for partition in self._partitions:
            if partition not in known:
                wanted = self._initial_position(partition, known)
                found[partition] = self._offset_at(await locate(self._connection, self._topic, partition, wanted))
        self._next = self._seeking.corrected(found)
        return dict(self._next)

    def _initial_position(self, partition: int, committed: dict[int, int]) -> Position:
        """Choose where to start in a partition that has no committed offset."""
        if isinstance(self._from, dict):
            return self._from.get(partition, "beginning")
        # The first commit covers all partitions, so higher ones are newer than the subscription. That does not
        # hold for programs that divide the partitions among themselves.
        added = not self._manual_partitions and partition > max(committed, default=partition)
        return "beginning" if added else self._from

    def _start_partition(self, partition: int, offset: int) -> None:
        self._next |= self._seeking.corrected({partition: offset})
        super()._start_partition(partition, self._next[partition])

    def _offset_at(self, located: Located) -> int:
        """The nearest offset that there is: another one would be committed, and nobody could go on there."""
        return min(max(located.offset, located.start), located.end)

    def _positions_now(self, *, with_current: bool) -> dict[int, int]:
        positions = dict(self._next)
        if self._given is not None:
            positions[self._given.partition] = self._given.offset + (1 if with_current else 0)
        return positions

    async def _commit(self, positions: dict[int, int]) -> None:
        with anyio.move_on_after(self._connection.deadline_s):
            while self._timed is not None:
                await self._timed.settled()
        changed = self._changed(positions)
        for at in range(0, len(changed), POSITIONS_MAX):
            part = changed[at : at + POSITIONS_MAX]
            request = self._commit_request(part)
            try:
                await self._connection.request(partial(self._pinned, request), Nothing)
            except StaleGeneration as error:
                if not error.details.get("sought"):
                    raise
                return  # it was set to another place, which counts
            self._noted(part)

    def _changed(self, positions: dict[int, int]) -> list[tuple[int, int]]:
        return [(each, offset) for each, offset in positions.items() if self._committed.get(each) != offset]

    def _commit_processed(self) -> None:
        """The timer's commit: no waiting, and whatever goes wrong is mended by the next one."""
        positions = self._positions_now(with_current=False)
        changed = self._changed(positions)[:POSITIONS_MAX]
        if changed and self._connection.up and self._timed is None:
            timed = self._timed = Answer()

            def answered(reply: Reply) -> None:
                self._timed = None
                if not isinstance(reply, PlaitError):
                    self._noted(changed)
                timed.resolve(None)

            self._connection.post(self._pinned(self._commit_request(changed)), answered)

    def _commit_request(self, positions: list[tuple[int, int]]) -> Commit | MemberCommit:
        return Commit(0, self.name, self._name, positions, self._seeking.sought)

    def _pinned(self, request: C) -> C:
        """Address a commit to the topic that its offsets came from."""
        return replace(request, name=self._topic.wire_name)

    def _noted(self, positions: list[tuple[int, int]]) -> None:
        """These are committed."""
        self._committed.update(positions)


def _commit_again(to: weakref.ref[Subscription], connection: Connection, every_s: float) -> None:
    """Commit every so often, for as long as the subscription is open and anybody has it."""

    def ring() -> None:
        subscription = to()
        if subscription is not None and not subscription._closed:
            subscription._commit_processed()
            connection.timers.call_later(every_s, ring)

    connection.timers.call_at(anyio.current_time() + every_s, ring)
