"""The consumer groups of streams: a cursor, named consumers, and pending entries that never time out.

This serves XGROUP, XREADGROUP, XACK, XCLAIM and XPENDING: each method sends requests to the leader
of the stream's partition. An entry has both a Redis ID and an offset in that partition.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

from node.broker.redis.stream_calls import StreamCalls
from node.broker.redis.streams import Streams
from node.partition.redis.stream_group_reads import GroupRead, Wakeup, limit_error
from node.records.redis.entry_cache import content_bytes
from node.records.redis.stream_ids import StreamEntry
from node.rpc.base import Rpc
from node.rpc.redis import stream_groups as rpc
from node.state.commands.redis.stream_groups import DELIVERIES_MAX, Operation, Status
from node.state.forward_dedup import ForwardId
from node.state.redis.stream_groups import COMMAND_ENTRIES_MAX, NAME_BYTES_MAX
from plait.wire.errors import BadRequest, NameInvalid, OutcomeUnknown
from replication.runtime.promise import Promise

__all__ = [
    "COMMAND_ENTRIES_MAX",
    "DELIVERIES_MAX",
    "Claim",
    "Delivery",
    "GroupMissing",
    "GroupRead",
    "GroupsInfo",
    "PendingQuery",
    "PendingRows",
    "StreamGroupHandle",
    "StreamGroupService",
    "Wakeup",
]

REPLY_BYTES_MAX = 64 << 20
"""The size after which a claim or a read of pending entries returns no more of them. They stay pending."""
PENDING_ROWS_MAX = 100_000
# A command returns rows of [ID, offset], or of [ID, offset, idle time, earlier deliveries].
_ROW_ID = 0
_ROW_OFFSET = 1


class GroupMissing(Exception):
    """The stream exists, but has no such group."""


class Delivery(NamedTuple):
    id: int
    entry: StreamEntry | None
    """None if the entry was deleted."""
    idle_ms: int = 0
    earlier_deliveries: int = 0


class Claim(NamedTuple):
    consumer: bytes
    min_idle_ms: int
    idle_ms: int | None = None
    """The idle time to give claimed entries, instead of 0."""
    delivered_ms: int | None = None
    """Like `idle_ms`, as a Unix time."""
    deliveries: int | None = None
    """The delivery count to give claimed entries, instead of one more."""
    delivers: bool = True
    """Whether to load the entries and count a delivery."""
    last_id: int = 0
    """XCLAIM's LASTID: the group's last delivered ID rises to this."""


class ConsumerInfo(NamedTuple):
    name: bytes
    pending: int
    seen_ms: int
    """When the consumer last tried to read or claim."""
    active_ms: int
    """When the consumer last received an entry that it must acknowledge, or -1 if it never has."""


class GroupInfo(NamedTuple):
    name: bytes
    last_id: int
    entries_read: int | None
    lag: int | None
    pending: int
    consumers: list[ConsumerInfo]


class GroupsInfo(NamedTuple):
    now_ms: int
    groups: list[GroupInfo]


class PendingSummary(NamedTuple):
    total: int
    first_id: int
    last_id: int
    consumers: list[tuple[bytes, int]]


class PendingQuery(NamedTuple):
    first_id: int
    last_id: int
    limit: int
    consumer: bytes | None = None
    min_idle_ms: int = 0


class PendingRow(NamedTuple):
    id: int
    consumer: bytes | None
    """None after a nack."""
    delivered_ms: int
    deliveries: int


class PendingRows(NamedTuple):
    now_ms: int
    rows: list[PendingRow]


OnRead = Callable[[Iterable[StreamEntry]], None]
"""Gets the entries that an operation returns."""


class StreamGroupService:
    """Opens and describes the consumer groups of Redis streams (`Broker.stream_groups`)."""

    def __init__(self, streams: Streams) -> None:
        self._streams = streams

    def open(
        self,
        stream: Callable[[Rpc[Any]], str],
        group: bytes,
        on_read: OnRead = lambda _: None,
        calls: StreamCalls | None = None,
    ) -> StreamGroupHandle:
        """Return a handle for one group.

        Before each request, `stream(request)` checks the permissions and returns the topic's stored name.
        """
        sender = calls or self._streams
        return StreamGroupHandle(
            lambda request: sender.call(stream(request), request),
            self._streams.next_request,
            group,
            on_read,
            is_in_run=calls is not None and calls.batch is not None,
        )

    async def describe(self, name: str) -> GroupsInfo:
        now_ms, groups = await self._streams.call(name, rpc.DescribeStreamGroupsRpc()).wait()
        described = []
        for group_name, last_id, entries_read, lag, pending, consumer_rows in groups:
            consumers = [ConsumerInfo(*row) for row in consumer_rows]
            described.append(GroupInfo(group_name, last_id, entries_read, lag, pending, consumers))
        return GroupsInfo(now_ms, described)


class StreamGroupHandle:
    """The operations on one group, which need not exist. They raise GroupMissing or PlaitError.

    node/state/commands/redis/stream_groups.py documents their effects.
    """

    def __init__(
        self,
        send: Callable[[Rpc[Any]], Promise[Any]],
        next_request: Callable[[], ForwardId],
        name: bytes,
        on_read: OnRead,
        is_in_run: bool,
    ) -> None:
        self._is_in_run = is_in_run
        self._send = send
        self._next_request = next_request
        self._name = name
        self._on_read = on_read

    async def create(self, last_id: int | None, entries_read: int | None) -> bool:
        return bool(await self._apply(Operation.CREATE, last_id, entries_read))

    async def set_id(self, last_id: int | None, entries_read: int | None) -> None:
        await self._apply(Operation.SET_ID, last_id, entries_read)

    async def destroy(self) -> bool:
        return bool(await self._apply(Operation.DESTROY))

    async def create_consumer(self, consumer: bytes) -> bool:
        return bool(await self._apply(Operation.CREATE_CONSUMER, _checked_name(consumer)))

    async def delete_consumer(self, consumer: bytes) -> int:
        """Return how many pending entries were discarded with the consumer."""
        total = 0
        while True:  # one command discards only a limited number
            discarded, left = await self._apply(Operation.DELETE_CONSUMER, _checked_name(consumer))
            total += discarded
            if not left:
                return int(total)

    async def read(self, read: GroupRead) -> tuple[list[Delivery], Wakeup]:
        """Deliver new entries without waiting.

        The `Wakeup` says when another read could find more. A blocking read passes it to `Streams.watch`.
        """
        read = read._replace(consumer=_checked_name(read.consumer), limit=min(read.limit, COMMAND_ENTRIES_MAX))
        request = rpc.ReadGroupRpc(self._next_request(), _checked_name(self._name), read)
        result, entries, wakeup = await self._send(request).wait()
        deliveries = await self._load(_value_or_raise(result), map(StreamEntry._make, entries))
        return [delivery for delivery in deliveries if delivery.entry is not None], Wakeup(*wakeup)

    async def read_history(self, consumer: bytes, after_id: int, limit: int) -> list[Delivery]:
        limit = min(limit, COMMAND_ENTRIES_MAX)
        rows, known = await self._deliver(Operation.READ_HISTORY, _checked_name(consumer), limit, after_id)
        return await self._load(rows, known)

    async def ack(self, ids: Sequence[int]) -> int:
        total = 0
        for start in range(0, len(ids), COMMAND_ENTRIES_MAX):
            total += await self._apply(Operation.ACK, ids[start : start + COMMAND_ENTRIES_MAX])
        return total

    async def claim(self, ids: list[int], claim: Claim, force: bool) -> list[Delivery]:
        _checked_name(claim.consumer)  # raises if the name is too long
        forced = await self._entries_to_force(ids, force)
        rows, known = await self._deliver(Operation.CLAIM, ids, *claim, forced)
        return await self._claimed_deliveries(rows, known, claim)

    async def auto_claim(self, first_id: int, limit: int, claim: Claim) -> tuple[list[Delivery], list[int], int]:
        """Return the claimed entries, the IDs of deleted ones, and the ID to continue from or 0."""
        limit = min(limit, COMMAND_ENTRIES_MAX)
        (rows, dropped, next_id), known = await self._deliver(
            Operation.AUTO_CLAIM, _checked_name(claim.consumer), claim.min_idle_ms, first_id, limit, claim.delivers
        )
        return await self._claimed_deliveries(rows, known, claim), dropped, next_id

    async def nack(self, ids: list[int], deliveries: int | None, uncounts: bool, force: bool) -> int:
        """Take pending entries from their consumers, make them claimable at once, and return how many.

        If `deliveries` is given, it becomes their delivery count. Otherwise `uncounts` lowers the count by one.
        """
        forced = await self._entries_to_force(ids, force)
        return int(await self._apply(Operation.NACK, ids, deliveries, uncounts, forced))

    async def summary(self) -> PendingSummary:
        result = await self._send(rpc.PendingSummaryRpc(_checked_name(self._name))).wait()
        return PendingSummary(*_value_or_raise(result))

    async def pending(self, query: PendingQuery) -> PendingRows:
        rows: list[PendingRow] = []
        first_id = query.first_id
        limit = min(query.limit, PENDING_ROWS_MAX)
        name = _checked_name(self._name)
        consumer = None if query.consumer is None else _checked_name(query.consumer)
        while True:
            request = rpc.PendingRangeRpc(
                name, first_id, query.last_id, limit - len(rows), consumer, query.min_idle_ms
            )
            # The response says where the next page starts, or None after the last page.
            now_ms, page, first_id = _value_or_raise(await self._send(request).wait())
            rows += map(PendingRow._make, page)
            if first_id is None or len(rows) == limit:
                return PendingRows(now_ms, rows)

    async def _apply(self, operation: Operation, *arguments: Any) -> Any:
        return _value_or_raise(await self._start(operation, arguments).wait())

    async def _deliver(self, operation: Operation, *arguments: Any) -> tuple[Any, list[StreamEntry]]:
        """Like `_apply`, and also return the entries that came with the result, as they do from a run."""
        result = await self._start(operation, arguments).wait()
        return _value_or_raise(result), list(map(StreamEntry._make, result[2])) if len(result) > 2 else []

    def _start(self, operation: Operation, arguments: Sequence[Any]) -> Promise[Any]:
        name = _checked_name(self._name)
        return self._send(rpc.GroupCommandRpc(self._next_request(), operation, name, list(arguments)))

    async def _entries_to_force(self, ids: list[int], force: bool) -> Any:
        """Check the number of IDs. Return the entries that the option FORCE applies to, or [] without it.

        FORCE also acts on entries that are not pending yet, so they must first be looked up in the stream. A run
        does that by itself.
        """
        if len(ids) > COMMAND_ENTRIES_MAX:
            raise BadRequest(f"a command may name {COMMAND_ENTRIES_MAX} entries, not {len(ids)}; split it")
        if not force:
            return []
        return None if self._is_in_run else await self._send(rpc.FindEntriesRpc(ids)).wait()

    async def _claimed_deliveries(
        self, rows: list[list[int]], known: list[StreamEntry], claim: Claim
    ) -> list[Delivery]:
        if not claim.delivers:
            return [Delivery(row[_ROW_ID], None) for row in rows]
        return [delivery for delivery in await self._load(rows, known) if delivery.entry is not None]

    async def _load(self, rows: list[list[int]], known: Iterable[StreamEntry]) -> list[Delivery]:
        """Turn a command's rows into deliveries, and fetch the entries that are not `known`.

        Rows beyond REPLY_BYTES_MAX are left out.
        """
        entries = {entry.offset: entry for entry in known}
        unloaded_offsets = [row[_ROW_OFFSET] for row in rows if row[_ROW_OFFSET] not in entries]
        size_bytes = 0
        while unloaded_offsets and size_bytes < REPLY_BYTES_MAX:
            loaded_count, page = await self._send(rpc.LoadEntriesRpc(unloaded_offsets)).wait()
            unloaded_offsets = unloaded_offsets[loaded_count:]
            for entry in map(StreamEntry._make, page):
                entries[entry.offset] = entry
                size_bytes += content_bytes([entry])
        self._on_read(entries.values())
        omitted = set(unloaded_offsets)
        return [
            Delivery(entry_id, entries.get(offset), *idle_and_deliveries)
            for entry_id, offset, *idle_and_deliveries in rows
            if offset not in omitted
        ]


def _checked_name(name: bytes) -> bytes:
    if len(name) > NAME_BYTES_MAX:
        raise NameInvalid(f"a group or consumer name may have {NAME_BYTES_MAX} bytes, not {len(name)}; shorten it")
    return name


def _value_or_raise(result: Sequence[Any]) -> Any:
    """Return the value of a (status, value) result, or raise the error for its status."""
    status, value = result[:2]
    if status == Status.OK:
        return value
    if status == Status.NO_GROUP:
        raise GroupMissing
    if status == Status.FORGOTTEN:
        raise OutcomeUnknown("the command was retried too late, so it may or may not have been applied")
    raise limit_error(status, counted=True)  # the leader has already counted this refusal
