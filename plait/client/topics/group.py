"""Consumer groups: `topic.subscribe(name, group=True)`.

- Assignment: look up offsets, start fetching, call `on_assigned`.
- Revocation: stop fetching, wait for the current message, call `on_revoked`, commit, then acknowledge to the
  coordinator. Only then is the partition reassigned.
- Session expiry: stop immediately without committing, then call `on_revoked`.
"""

from __future__ import annotations

import weakref
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress

import anyio

from plait.client.messages.types import Received
from plait.client.network.connection import Connection, closed_error
from plait.client.topics.membership import Membership
from plait.client.topics.reader import FetcherSet, Position
from plait.client.topics.subscription import Subscription
from plait.wire.errors import PlaitError, StaleGeneration
from plait.wire.filters import Filter
from plait.wire.native.requests.core import Commit, MemberCommit

SESSION_S = 10.0
"""Default session timeout, after which a member without heartbeats is considered dead."""
HANDOVER_S = 30.0
"""Default time that a rebalance waits for the current message to be processed."""

PartitionsHook = Callable[[list[int]], Awaitable[None] | None]
"""A rebalance callback, sync or async, that receives partition numbers."""


class GroupSubscription(Subscription):
    """A member of a consumer group, created by `Topic.subscribe(group=True)`.

        async with topic.subscribe("billing", group=True) as subscription:
            async for message in subscription:
                ...

    Each partition is read by one member at a time. The group rebalances when a member joins or closes, and
    `session_s` seconds after one dies. A partition moves once the current message is processed (or `handover_s`
    expires) and its offset is committed. No message is skipped, and duplicates occur only if a member dies or is
    too slow.

    As with `Subscription`, a message counts as processed when the loop requests the next one.
    """

    def __init__(
        self,
        connection: Connection,
        topic: str,
        name: str,
        from_: Position | dict[int, Position],
        auto_commit_s: float | None,
        session_s: float,
        handover_s: float,
        on_assigned: PartitionsHook | None,
        on_revoked: PartitionsHook | None,
        nearest: bool,
        record_filter: Filter | None = None,
    ) -> None:
        super().__init__(connection, topic, name, (), from_, auto_commit_s, nearest, record_filter)
        self._session_s = session_s
        self._handover_s = handover_s
        self._on_assigned = on_assigned
        self._on_revoked = on_revoked
        self._membership: Membership | None = None
        self._ends: dict[int, int] = {}
        """Where to start in the partitions that had no committed offset when this member started."""
        self._active: set[int] = set()
        self._losses = 0
        """How often the group session has expired. Compared before and after an await to detect an expiry."""
        self._lost: set[int] = set()
        """Lost partitions not yet reported to `on_revoked`."""
        self._handing_over: anyio.Event | None = None
        """Present while a revocation waits for the current message to be processed."""
        self._ready_losses = 0
        self._lost_progress = False
        """Whether the group session expired while processed messages were still uncommitted."""

    @property
    def assigned(self) -> list[int]:
        """The partitions currently assigned to this member."""
        return sorted(self._active)

    @property
    def generation(self) -> int:
        """The latest group generation that this member has seen."""
        return self._membership.generation if self._membership is not None else 0

    @property
    def member(self) -> str:
        """This member's id, or "" before it joins."""
        return self._membership.member if self._membership is not None else ""

    def holds(self, partition: int) -> bool:
        """Return whether this member owns `partition` and its session is still valid."""
        alive = self._membership is not None and anyio.current_time() < self._membership.deadline_s
        return alive and partition in self._active

    async def start(self) -> None:
        """Join the group. Iteration calls this automatically. Raises PlaitError."""
        if self._fetching is None:
            if self._closed:
                raise closed_error()
            self._connection.check_usable()
            await self._note_ends()
        if self._fetching is None:  # a concurrent call may have started it
            connection = self._connection
            fetching = self._fetching = FetcherSet(connection, self._nearest, self._filter, endless=True)
            weakref.finalize(self, connection.schedule_cleanup, fetching.close).atexit = False
            membership = Membership(connection, self._topic, self.name, self._session_s)
            self._membership = membership
            membership.subscription = weakref.ref(self)
            weakref.finalize(self, connection.schedule_cleanup, membership.abandon).atexit = False
            connection.spawn(membership.run)
            self._begin_auto_commit()
        assert self._membership is not None, "the membership is created with the fetchers"
        await self._membership.joined()

    async def _note_ends(self) -> None:
        """Resolve `from_="end"` now. The first assignment comes later, and would skip the records until then."""
        if self._from == "end":
            committed = await self._seek_watcher.fetch_committed()
            uncommitted = [
                partition for partition in range(await self._topic.refresh()) if partition not in committed
            ]
            self._ends = {partition: await self._start_of(partition, committed) for partition in uncommitted}

    def take_ready(self, limit: int) -> list[Received]:
        """Return up to `limit` prefetched messages without waiting. See `Reader.take_ready`."""
        self._ready_losses = self._losses
        return super().take_ready(limit)

    def mark_delivered(self, message: Received) -> bool:
        if self._ready_losses != self._losses:
            return False  # the partition may have been reassigned
        return super().mark_delivered(message)

    async def __aenter__(self) -> GroupSubscription:
        try:
            await self.start()
        except BaseException:  # no `__aexit__` follows, and the member would keep partitions that nobody reads
            if self._membership is not None:
                self._membership.abandon()  # so that ending does not wait, even if cancelled
                await self._end()
            raise
        return self

    async def __anext__(self) -> Received:
        if self._handing_over is not None:
            self._finish_current()
        if self._membership is None:
            await self.start()
            assert self._membership is not None, "started"
        if anyio.current_time() >= self._membership.deadline_s:
            self._membership.check_expiry()
        return await super().__anext__()

    async def commit(self) -> None:
        """Commit offsets like `Subscription.commit`.

        Raises StaleGeneration if the session expired. Uncommitted messages are then redelivered, even if this
        member processed them.
        """
        lost_progress, self._lost_progress = self._lost_progress, False
        await super().commit()
        if lost_progress:
            raise self._session_expired_error()

    def uncommitted(self) -> list[Commit | MemberCommit]:
        """Build the pending commit requests. Raises StaleGeneration like `commit`."""
        lost_progress, self._lost_progress = self._lost_progress, False
        if lost_progress:
            raise self._session_expired_error()
        return super().uncommitted()

    def _session_expired_error(self) -> StaleGeneration:
        return StaleGeneration(
            f"This member's session expired and its partitions of {self._name!r} were reassigned; "
            "uncommitted messages will be redelivered. Avoid blocking the event loop, which sends "
            "heartbeats, or increase session_s."
        )

    # Membership events

    async def reconcile(self) -> None:
        """Start and stop reading partitions to match the coordinator's assignment. Callback errors propagate."""
        membership = self._membership
        assert membership is not None, "started"
        while not self._closed:
            if self._lost:
                revoked, self._lost = self._lost, set()
                await _call(self._on_revoked, revoked)
            if not membership.alive:
                return
            generation, assigned = membership.generation, membership.partitions
            new, revoked = assigned - self._active, self._active - assigned
            if new:
                await self._assign(new)
            if revoked:
                await self._revoke(revoked)
            if generation != membership.generation or not membership.alive:
                continue
            if revoked:
                await membership.acknowledge(generation)
            elif not new:
                membership.acknowledged = generation
                return

    def lost(self) -> None:
        """Drop all partitions without committing, since other members may already own them."""
        self._losses += 1
        self._lost |= self._active
        for partition in self._active:
            self._stop(partition)
        self._lost_progress = self._lost_progress or bool(self._changed(self._positions_now(with_current=True)))
        self._next.clear()
        self._committed.clear()
        self._active.clear()
        self._partitions = []
        self._current, self._slices = iter(()), iter(())
        self._chunk = self._last_message = None
        if self._handing_over is not None:
            self._handing_over.set()
            self._handing_over = None

    def failed(self, error: Exception) -> None:
        """Make iteration raise `error`."""
        if self._fetching is not None:
            self._fetching.fail(error)

    # Rebalancing

    async def _assign(self, new: Iterable[int]) -> None:
        losses = self._losses
        positions = await self._start_offsets(sorted(new))
        if losses != self._losses or self._closed:
            return
        for partition, start in positions.items():
            self._start_partition(partition, start)
        self._active.update(positions)
        self._partitions = self.assigned
        await _call(self._on_assigned, positions)

    async def _start_offsets(self, partitions: list[int]) -> dict[int, int]:
        """Return the starting offsets of newly assigned partitions.

        Initial positions other than "beginning" are committed immediately. Otherwise the next owner could resolve
        them to a later offset and skip messages.
        """
        losses = self._losses
        known = await self._seek_watcher.fetch_committed()
        if self._topic.unavailable and not known.keys() >= set(partitions):
            await self._topic.refresh()
        offsets = {partition: await self._start_of(partition, self._ends | known) for partition in partitions}
        movable = {
            partition: start
            for partition, start in offsets.items()
            if partition not in known and self._initial_position(partition, known) != "beginning"
        }
        if losses == self._losses:
            await self._commit(movable)
            for partition in partitions:
                if partition in known and losses == self._losses:
                    self._committed[partition] = known[partition]
        return offsets

    async def _revoke(self, revoked: Iterable[int]) -> None:
        losses = self._losses
        for partition in revoked:
            self._stop(partition)
        if self._chunk is not None and self._chunk.partition in revoked:
            self._current, self._slices = iter(()), iter(())
            if self._last_message is not None:
                waiting = self._handing_over = anyio.Event()
                with anyio.move_on_after(self._handover_s):
                    await waiting.wait()
                if not waiting.is_set():  # timed out; the next owner reads the message again
                    self._chunk = self._last_message = self._handing_over = None
        await _call(self._on_revoked, revoked)
        if losses != self._losses:
            self._lost -= set(revoked)  # already reported
            return
        if self._auto_commit_s is not None:
            with suppress(PlaitError):  # the next owner reads uncommitted messages again
                await self._commit({each: self._next[each] for each in revoked if each in self._next})
        for partition in revoked:
            self._next.pop(partition, None)
            self._committed.pop(partition, None)
            self._active.discard(partition)
        self._partitions = self.assigned

    def _finish_current(self) -> None:
        """Mark the current message as processed, and let a waiting revocation proceed."""
        self._mark_processed()
        if self._handing_over is not None:
            self._handing_over.set()
            self._handing_over = None

    def _stop(self, partition: int) -> None:
        assert self._fetching is not None, "started"
        self._fetching.drop(partition)

    async def _end(self) -> None:
        if self._membership is not None:
            self._closed = True
            self._stop_fetching()
            for positions in (self._next, self._committed):
                positions.clear()  # a member cannot commit after leaving
            self._active.clear()
            self._chunk = self._last_message = None
            await self._membership.leave()
        await super()._end()

    def _commit_request(self, positions: list[tuple[int, int]]) -> Commit | MemberCommit:
        assert self._membership is not None, "started"
        membership = self._membership
        return MemberCommit(
            self.name,
            membership.member,
            membership.generation,
            self._name,
            positions,
            self._seek_watcher.seek_epoch,
        )

    def _record_committed(self, positions: list[tuple[int, int]]) -> None:
        """Record commits for owned partitions only, since a response may arrive after the session is lost."""
        super()._record_committed(
            [(partition, offset) for partition, offset in positions if partition in self._active]
        )


async def _call(hook: PartitionsHook | None, partitions: Iterable[int]) -> None:
    if hook is not None:
        waiting = hook(sorted(partitions))
        if waiting is not None:
            await waiting
