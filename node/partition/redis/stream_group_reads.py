"""The leader's side of a stream group read: it chooses the new entries, and the state machine delivers them.

Reads of one group are pipelined. Each chooses the entries after those of the read that is still in flight, and the
state machine refuses a read whose starting point turns out to be wrong.

A group's "cursor" is its `last_id`: the ID of the last entry that it has delivered.

A `request` is (incarnation, number): the process of the node that sent it, and that node's request counter.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from cluster.admission.limit_log import LimitLog
from node.partition.context import PartitionContext
from node.partition.mailbox import Submit
from node.partition.redis.stream_reader import StreamReader
from node.records.redis.stream_ids import ID_MAX, StreamEntry
from node.state.commands.redis import stream_groups
from node.state.commands.redis.stream_groups import Operation, Status, claimable
from node.state.machine import PartitionState
from node.state.redis.stream_groups import LIMITS, StreamGroup
from plait.wire.errors import LimitReached
from replication.runtime.promise import Promise, all_of, resolved

_LIMIT_MESSAGES = {
    Status.TOO_MANY_GROUPS: "the stream has as many groups as its node can hold; destroy one first",
    Status.TOO_MANY_CONSUMERS: "the group has as many consumers as its node can hold; delete unused ones first",
    Status.TOO_MANY_PENDING: "the group has as many pending entries as its node can hold; acknowledge some first",
}


def limit_error(status: int, **details: Any) -> LimitReached:
    name = Status(status).name.lower().replace("too_many", "redis")  # TOO_MANY_GROUPS gives "redis_groups"
    return LimitReached(_LIMIT_MESSAGES[Status(status)], reason=name, **details)


CLAIM_POLL_MS_MIN = 100
"""The shortest time after which a blocked read looks for idle entries again, if none is pending now."""
_FIRST_IN_LINE = resolved(None)
"""What `ReadPipeline.enter` returns if no other read is ahead: a promise that is already resolved."""


class GroupRead(NamedTuple):
    consumer: bytes
    limit: int
    no_ack: bool = False
    min_idle_ms: int | None = None
    """If given, pending entries that have been idle this long are claimed first."""


class Wakeup(NamedTuple):
    """Tells a blocked read when to try again: once the stream's `end_offset` or `version` has changed, or after
    `after_ms`.
    """

    end_offset: int
    version: int
    """The version of the stream's groups."""
    after_ms: int | None
    """The time until a pending entry can be claimed, if the read claims any."""


class ReadPipeline:
    """The reads of one group, which choose their entries one at a time."""

    def __init__(self) -> None:
        self.last: Promise[Any] | None = None
        """The latest proposed read."""
        self.last_id = 0
        """Where that read should leave the cursor."""
        self._line: deque[Promise[None]] = deque()

    @property
    def busy(self) -> bool:
        return self.last is not None and not self.last.done

    def enter(self) -> Promise[None]:
        """Return a promise that resolves when the earlier reads have left. Always pass it to `leave`."""
        self._line.append(Promise() if self._line else _FIRST_IN_LINE)
        return self._line[-1]

    def leave(self, place: Promise[None]) -> None:
        self._line.remove(place)
        if self._line:
            self._line[0].resolve(None)

    async def drain(self) -> None:
        """Wait until the latest proposed read has succeeded or failed."""
        await all_of([self.last]).wait()


class StreamGroupReads:
    def __init__(
        self,
        state: PartitionState,
        stream: StreamReader,
        post: Callable[[Submit], None],
        now_ms: Callable[[], int],
        context: PartitionContext,
        limits: LimitLog,
    ) -> None:
        self._state = state
        self._stream = stream
        self._post = post
        self._context = context
        self._limits = limits
        self.now_ms = now_ms
        self._pipelines: WeakValueDictionary[bytes, ReadPipeline] = WeakValueDictionary()

    def propose(self, request: Sequence[int], operation: int, name: bytes, arguments: list[Any]) -> Promise[Any]:
        """Propose an operation on the group `name`. `request` identifies it, so that a retry is applied once."""
        command = stream_groups.apply(request, operation, name, arguments, self.group_limits(), keeps_order=True)
        message = Submit(command)
        message.promise.then(self._note_limit)
        self._post(message)
        return message.promise

    def group_limits(self) -> list[int]:
        """Return a command's limits on groups, consumers and pending entries. [] selects lower, default ones."""
        allows_high_limits = self._context.pressure.memory_percent < 100
        return list(LIMITS) if allows_high_limits else []

    def _note_limit(self, done: Promise[Any]) -> None:
        if done.value is not None:
            self.note_status(done.value[0])

    def note_status(self, status: int) -> None:
        if status in _LIMIT_MESSAGES:
            self._limits.refused(limit_error(status))

    def pipeline(self, name: bytes) -> ReadPipeline:
        pipeline = self._pipelines.get(name)
        return self._pipelines.setdefault(name, ReadPipeline()) if pipeline is None else pipeline

    async def read(
        self, request: Sequence[int], name: bytes, read: GroupRead
    ) -> tuple[list[Any], list[StreamEntry], Wakeup]:
        """Return the result of READ, the entries that were loaded for it, and when to repeat an empty read.

        A read that finds nothing confirms the leadership with ReadIndex, and looks once more. For any other read,
        the commit of its command confirms it.
        """
        pipeline = self.pipeline(name)
        replica = self._stream.replica
        is_pipelined = read.min_idle_ms is None  # a read that claims must see the result of earlier reads
        is_confirmed = replica.is_current
        leader_at_start = replica.leader
        while True:
            # One read at a time chooses its entries and, if it needs a command, proposes that.
            place = pipeline.enter()
            try:
                await place.wait()
                if not is_pipelined:
                    await pipeline.drain()
                # Taken before the entries are chosen, so that a change during the choice still wakes the reader.
                wakeup = Wakeup(self._state.last_stable_offset, self._state.stream_groups.version, None)
                group = self._state.stream_groups.groups.get(name)
                proposed = None
                if group is not None:
                    after_id, entries = await self._choose(pipeline, group, request, read.limit)
                    if replica.leader is not leader_at_start:  # this node has lost its leadership meanwhile
                        raise replica.refusal()
                    if read.min_idle_ms is not None:
                        wakeup = wakeup._replace(after_ms=self._claimable_in_ms(group, read.min_idle_ms))
                    can_claim_now = wakeup.after_ms == 0
                    if entries or can_claim_now or self._needs_command(request, group, read.consumer):
                        ids_and_offsets = [[entry.id, entry.offset] for entry in entries]
                        arguments = [*read, after_id, ids_and_offsets]
                        proposed = self.propose(request, Operation.READ, name, arguments)
                        pipeline.last = proposed
                        pipeline.last_id = entries[-1].id if entries else after_id
            finally:
                pipeline.leave(place)

            # The next read may choose while this one waits for its result.
            if proposed is not None:  # the group was found, so `entries` is set
                result = await proposed.wait()
                status = result[0]
                if status != Status.STALE:
                    return result, entries, wakeup
                is_pipelined = False  # the cursor was not where expected, so retry after the reads in flight
                continue
            # Nothing was proposed, because the group is missing or has nothing to deliver.
            if not is_confirmed:
                await replica.read_index().wait()
                is_confirmed = True
                continue
            if group is None:
                return [Status.NO_GROUP, None], [], wakeup
            # The consumer exists, or `_needs_command` would have been true.
            group.consumers[read.consumer].polled_ms = self.now_ms()
            return [Status.OK, []], [], wakeup

    async def _choose(
        self, pipeline: ReadPipeline, group: StreamGroup, request: Sequence[int], limit: int
    ) -> tuple[int, list[StreamEntry]]:
        """Return the ID that the cursor should have after the reads in flight, and the entries that follow it."""
        if is_retry(self._state, request):  # it only fetches its first result, and does not move the cursor
            return pipeline.last_id if pipeline.busy else group.last_id, []
        if pipeline.busy:
            if entries := await self._entries_after(pipeline.last_id, limit):
                return pipeline.last_id, entries
            # The read in flight has chosen all remaining entries. It may still deliver fewer, because the idle
            # entries that it claims count toward its limit. So wait to see where it leaves the cursor.
            await pipeline.drain()
        after_id = group.last_id
        return after_id, await self._entries_after(after_id, limit)

    def _needs_command(self, request: Sequence[int], group: StreamGroup, consumer: bytes) -> bool:
        """Return whether an empty read must create its consumer, or fetch the result of an earlier attempt."""
        return consumer not in group.consumers or is_retry(self._state, request)

    async def _entries_after(self, after_id: int, limit: int) -> list[StreamEntry]:
        if after_id >= self._state.stream.last_id:
            return []
        return await self._stream.read(after_id + 1, ID_MAX, limit)

    def _claimable_in_ms(self, group: StreamGroup, min_idle_ms: int) -> int:
        """Return the time until the longest idle pending entry can be claimed. A nacked one, which has no
        consumer, can be claimed at once.
        """
        now_ms = self.now_ms()
        entry_id = next(claimable(self._state, group, now_ms), None)
        if entry_id is None:  # nothing is pending, so no entry can have been idle for `min_idle_ms` any sooner
            return max(min_idle_ms, CLAIM_POLL_MS_MIN)
        entry = group.pending[entry_id]
        return 0 if entry.consumer is None else max(0, entry.delivered_ms + min_idle_ms - now_ms)


def is_retry(state: PartitionState, request: Sequence[int]) -> bool:
    """Return whether an earlier attempt of a request may have been applied."""
    incarnation, number = request[:2]
    return state.stream_groups.results.may_be_applied((incarnation, number))
