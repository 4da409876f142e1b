"""The STREAM_GROUP command, which changes a stream's consumer groups.

The state machine does not know the IDs of stored entries, so the leader looks them up and passes (ID, offset)
pairs. A result is [Status, value]. An operation that fails has changed no cursor and no pending entry. A group's
*cursor* is its `last_id`, the ID of the last entry that it has delivered. A *live* entry has not been deleted.

`apply` takes (state, lease id, log time, *arguments); see declaration.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from enum import IntEnum
from itertools import islice
from typing import Any, TypeVar

from msgspec import Struct

from cluster.model.level_rules import PLAIN, FieldsOf, Kind, Kinds, OneOf, Rule
from node.state.commands.declaration import ENTRY_RANGES_MAX, arguments_row, command
from node.state.commands.interface import State
from node.state.redis.pending_entries import PendingEntry
from node.state.redis.stream_groups import (
    COMMAND_ENTRIES_MAX,
    GroupLimits,
    StreamConsumer,
    StreamGroup,
    advance,
)
from replication.machine.interface import NewerVersion

F = TypeVar("F", bound=Callable[..., Any])

DELIVERIES_MAX = (1 << 63) - 1
SCANS_PER_CLAIM = 10
"""Pending entries that AUTO_CLAIM examines for each one that it may claim."""

Pairs = Sequence[Sequence[int]]
"""[[ID, offset], ...]."""


class Operation(IntEnum):
    """The operations on a group. Each is documented by the function of the same name. Never reuse a number."""

    CREATE = 1
    SET_ID = 2
    DESTROY = 3
    CREATE_CONSUMER = 4
    DELETE_CONSUMER = 5
    READ = 6
    READ_HISTORY = 7
    ACK = 8
    CLAIM = 9
    AUTO_CLAIM = 10
    NACK = 11


class Status(IntEnum):
    OK = 0
    NO_GROUP = 1
    STALE = 2
    """The cursor moved, or the entries were deleted, after the leader chose them. It must choose again."""
    FORGOTTEN = 3
    """The request may have been applied before, but its result is no longer remembered."""
    TOO_MANY_GROUPS = 4
    TOO_MANY_CONSUMERS = 5
    TOO_MANY_PENDING = 6


class _Refused(Exception):
    def __init__(self, status: Status) -> None:
        self.status = status


class _Call(Struct):
    """What every operation needs."""

    state: State
    group_name: bytes
    now_ms: int
    limits: GroupLimits
    keeps_order: bool

    @property
    def group(self) -> StreamGroup:
        group = self.state.stream_groups.groups.get(self.group_name)
        if group is None:
            raise _Refused(Status.NO_GROUP)
        return group

    def consumer(self, name: bytes) -> StreamConsumer:
        """Find or create a consumer, and mark it as seen."""
        consumers = self.group.consumers
        if name not in consumers:
            if len(consumers) >= self.limits.consumers:
                raise _Refused(Status.TOO_MANY_CONSUMERS)
            consumers[name] = StreamConsumer(self.now_ms)
        consumers[name].seen_ms = self.now_ms
        return consumers[name]

    def require_room(self, pairs: Pairs) -> None:
        pending = self.group.pending
        added = sum(1 for entry_id, _ in pairs if entry_id not in pending)
        if added and len(pending) + added > self.limits.pending:
            raise _Refused(Status.TOO_MANY_PENDING)

    def next_sequence(self) -> int:
        """Return the next number for ordering pending entries with equal delivery times, or 0 to order by ID."""
        if not self.keeps_order:
            return 0
        self.group.sequence += 1
        return self.group.sequence

    def put(self, entry_id: int, offset: int, consumer: bytes | None, delivered_ms: int, deliveries: int) -> None:
        """Make an entry pending, after the others that have the same delivery time."""
        entry = PendingEntry(offset, consumer, delivered_ms, deliveries, self.next_sequence())
        self.group.pending.put(entry_id, entry)

    def wake_readers(self) -> None:
        """Raise the groups' version. The leader sees the change, and makes blocked XREADGROUPs read again."""
        self.state.stream_groups.version += 1


_OPERATIONS: dict[int, Callable[..., Any]] = {}
_LEVELS: dict[int, int] = {}
_KINDS: dict[int, Kind] = {}


def _operation(number: Operation, since: int = PLAIN, **rules: Rule) -> Callable[[F], F]:
    """Register an operation's handler, and declare its feature levels as `@command` does."""

    def register(handler: F) -> F:
        _OPERATIONS[number] = handler
        _LEVELS[number] = since
        _KINDS[number] = Kind(handler.__name__, since, arguments_row(handler, rules, skipped=1))
        return handler

    return register


@command(
    225,
    arguments={"operation": OneOf(_LEVELS), "name": PLAIN, "arguments": FieldsOf("operation", Kinds(_KINDS))},
    cost=ENTRY_RANGES_MAX // 10,
)
def apply(
    state: State,
    _: int,
    now_ms: int,
    request: Sequence[int],
    operation: int,
    name: bytes,
    arguments: list[Any],
    limits: Sequence[int] = (),
    keeps_order: bool = False,
) -> list[Any]:
    """Apply an `Operation`. Its cost depends on the pending entries, and is usually small.

    Entries that are equally idle are claimed in the order of their deliveries or nacks. Replay only: entries from
    before level 9 lack `keeps_order`, and claim them in the order of their IDs.
    """
    if operation not in _OPERATIONS:
        raise NewerVersion(f"this version does not know the stream group operation {operation}; upgrade this node")
    results = state.stream_groups.results
    incarnation, number = request[:2]  # the sending node's process, and its request counter
    request_id = incarnation, number
    if results.may_be_applied(request_id):  # a retry gets the first result
        return results.result(request_id) or [Status.FORGOTTEN, None]
    result = operate(state, now_ms, operation, name, arguments, limits, keeps_order)
    if result[0] == Status.OK:
        results.record(request_id, result, now_ms)
    return result


def operate(
    state: State,
    now_ms: int,
    operation: int,
    name: bytes,
    arguments: Sequence[Any],
    limits: Sequence[int],
    keeps_order: bool,
) -> list[Any]:
    call = _Call(state, name, now_ms, GroupLimits(*limits), keeps_order)
    try:
        return [Status.OK, _OPERATIONS[operation](call, *arguments)]
    except _Refused as refused:
        return [refused.status, None]


@_operation(Operation.CREATE)
def create(call: _Call, last_id: int | None, entries_read: int | None) -> bool:
    """Create a group, with its cursor set as in `set_id`. Return False if the group exists."""
    groups = call.state.stream_groups.groups
    if call.group_name in groups:
        return False
    if len(groups) >= call.limits.groups:
        raise _Refused(Status.TOO_MANY_GROUPS)
    groups[call.group_name] = StreamGroup(last_id=0, entries_read=None)
    set_id(call, last_id, entries_read)
    return True


@_operation(Operation.SET_ID)
def set_id(call: _Call, last_id: int | None, entries_read: int | None) -> None:
    """Move the cursor, to the end of the stream for None. Pending entries stay."""
    group = call.group
    stream = call.state.stream
    group.last_id = stream.last_id if last_id is None else last_id
    group.entries_read = None if entries_read is None else min(entries_read, stream.entries_added)
    call.wake_readers()


@_operation(Operation.DESTROY)
def destroy(call: _Call) -> bool:
    call.wake_readers()
    return call.state.stream_groups.groups.pop(call.group_name, None) is not None


@_operation(Operation.CREATE_CONSUMER, consumer=PLAIN)
def create_consumer(call: _Call, consumer: bytes) -> bool:
    if consumer in call.group.consumers:
        return False
    call.consumer(consumer)
    return True


@_operation(Operation.DELETE_CONSUMER, consumer=PLAIN)
def delete_consumer(call: _Call, consumer: bytes) -> list[int]:
    """Discard a chunk of a consumer's pending entries, and delete it if none is left. Return [discarded, left]."""
    group = call.group
    ids = list(islice(group.pending.ids(consumer=consumer), COMMAND_ENTRIES_MAX))
    for entry_id in ids:
        group.pending.remove(entry_id)
    left = group.pending.counts.get(consumer, 0)
    if not left:
        group.consumers.pop(consumer, None)
    return [len(ids), left]


def claimable(state: State, group: StreamGroup, until_ms: int) -> Iterator[int]:
    """Iterate over the pending entries that still exist and were delivered by `until_ms`, longest idle first.

    A nacked entry has no consumer, and is always included.
    """
    for entry_id in group.pending.longest_idle():
        entry = group.pending[entry_id]
        if entry.consumer is not None and entry.delivered_ms > until_ms:
            return
        if state.stream.is_live(entry.offset):
            yield entry_id


@_operation(Operation.READ, consumer=PLAIN, new=PLAIN)
def read(
    call: _Call, consumer: bytes, count: int, no_ack: bool, min_idle_ms: int | None, after_id: int, new: Pairs
) -> list[list[int]]:
    """Deliver idle pending entries if `min_idle_ms` is given, then the `new` entries that follow `after_id`.

    Return [[ID, offset, idle ms, earlier deliveries], ...].
    """
    state = call.state
    group = call.group
    now_ms = call.now_ms
    stream = state.stream
    live_offsets = stream.live_among([offset for _, offset in new])
    live = [(entry_id, offset) for entry_id, offset in new if offset in live_offsets]
    # The leader chose `new` earlier. Since then, the cursor may have moved, or all of them been deleted.
    if new and (group.last_id != after_id or not live):
        raise _Refused(Status.STALE)
    idle = []
    if min_idle_ms is not None:
        idle = list(islice(claimable(state, group, now_ms - min_idle_ms), count))
    to_deliver = live[: count - len(idle)]  # the idle entries come first, and count toward `count`
    if not no_ack:
        call.require_room(to_deliver)
    reader = call.consumer(consumer)
    rows = []
    for entry_id in idle:
        entry = group.pending[entry_id]
        call.put(entry_id, entry.offset, consumer, now_ms, _one_more(entry.deliveries))
        rows.append([entry_id, entry.offset, now_ms - entry.delivered_ms, entry.deliveries])
    # Trimmed entries may lie before the stream's oldest entry, and they count as read. So for that entry,
    # `advance` must recompute `entries_read` instead of adding 1. Only the first one delivered can be the oldest.
    is_oldest = False
    if to_deliver:
        _, first_offset = to_deliver[0]
        earlier_entries = stream.count(state.start_offset, first_offset)
        is_oldest = earlier_entries == 0
    sequence = call.next_sequence()  # the new entries can share one, since ties are broken by ID
    for entry_id, offset in to_deliver:
        advance(stream, group, entry_id, is_oldest)  # moves the cursor, and updates `entries_read`
        is_oldest = False
        if not no_ack:
            group.pending.put(entry_id, PendingEntry(offset, consumer, now_ms, 1, sequence))  # first delivery
        rows.append([entry_id, offset, 0, 0])  # no idle time and no earlier deliveries
    if idle or (to_deliver and not no_ack):  # the consumer has gained pending entries
        reader.active_ms = now_ms
    return rows


@_operation(Operation.READ_HISTORY, consumer=PLAIN)
def read_history(call: _Call, consumer: bytes, count: int, after_id: int) -> Pairs:
    """Deliver a consumer's own pending entries again. Deleted entries are listed but not counted as delivered."""
    pending = call.group.pending
    rows = []
    call.consumer(consumer)  # creates it, or marks it as seen
    for entry_id in list(islice(pending.ids(after_id + 1, consumer=consumer), count)):
        entry = pending[entry_id]
        if call.state.stream.is_live(entry.offset):
            call.put(entry_id, entry.offset, consumer, call.now_ms, _one_more(entry.deliveries))
        rows.append([entry_id, entry.offset])
    return rows


@_operation(Operation.ACK)
def ack(call: _Call, ids: Sequence[int]) -> int:
    """Remove entries from the pending list, and return how many were in it."""
    pending = call.group.pending
    acked = 0
    for entry_id in ids:
        if pending.remove(entry_id):
            acked += 1
    return acked


@_operation(Operation.CLAIM, consumer=PLAIN, forced=PLAIN)
def claim(
    call: _Call,
    ids: Sequence[int],
    consumer: bytes,
    min_idle_ms: int,
    idle_ms: int | None,
    delivered_ms: int | None,
    deliveries: int | None,
    counts_delivery: bool,
    last_id: int,
    forced: Pairs,
) -> Pairs:
    """Give idle pending entries to a consumer, and the `forced` ones even if they are not pending.

    This is XCLAIM. `idle_ms`, `delivered_ms`, `deliveries` and `last_id` are its IDLE, TIME, RETRYCOUNT and
    LASTID. `counts_delivery` is False with JUSTID.
    """
    group = call.group
    now_ms = call.now_ms
    offsets = _offsets_by_id(forced)
    rows = []
    call.require_room(forced)
    claimer = call.consumer(consumer)
    group.last_id = max(group.last_id, last_id)
    if idle_ms is not None:
        delivered_ms = now_ms - idle_ms
    if delivered_ms is None or not 0 <= delivered_ms <= now_ms:
        delivered_ms = now_ms
    for entry_id in ids:
        entry = group.pending.get(entry_id)
        if entry is None and entry_id in offsets:
            entry = PendingEntry(offsets[entry_id], consumer=None, delivered_ms=0, deliveries=1)
        if entry is None or not call.state.stream.is_live(entry.offset):
            group.pending.remove(entry_id)  # the entry is not pending, or was deleted from the stream
        elif is_idle(entry, now_ms, min_idle_ms):
            counted = _one_more(entry.deliveries) if counts_delivery else entry.deliveries
            if deliveries is not None:
                counted = deliveries
            call.put(entry_id, entry.offset, consumer, delivered_ms, counted)
            claimer.active_ms = now_ms
            rows.append([entry_id, entry.offset])
    if rows:
        call.wake_readers()
    return rows


@_operation(Operation.AUTO_CLAIM, consumer=PLAIN)
def auto_claim(
    call: _Call, consumer: bytes, min_idle_ms: int, first_id: int, count: int, counts_delivery: bool
) -> list[Any]:
    """Scan from `first_id`, claiming idle entries and dropping deleted ones.

    Return [claimed pairs, dropped IDs, the next ID to scan or 0].
    """
    pending = call.group.pending
    claimer = call.consumer(consumer)
    now_ms = call.now_ms
    claimed: list[list[int]] = []
    dropped: list[int] = []
    next_id = 0
    for scanned, entry_id in enumerate(pending.ids(first_id)):
        if scanned == count * SCANS_PER_CLAIM or len(claimed) + len(dropped) == count:
            next_id = entry_id
            break
        entry = pending[entry_id]
        if not call.state.stream.is_live(entry.offset):
            dropped.append(entry_id)
        elif is_idle(entry, now_ms, min_idle_ms):
            claimed.append([entry_id, entry.offset])
    ack(call, dropped)  # removes them from the pending list, which must not change during the scan
    for entry_id, offset in claimed:
        deliveries = pending[entry_id].deliveries
        call.put(entry_id, offset, consumer, now_ms, _one_more(deliveries) if counts_delivery else deliveries)
        claimer.active_ms = now_ms
    return [claimed, dropped, next_id]


@_operation(Operation.NACK, forced=PLAIN)
def nack(call: _Call, ids: Sequence[int], deliveries: int | None, uncounts: bool, forced: Pairs) -> int:
    """Take entries from their consumers and make them claimable at once. Return how many.

    The delivery count becomes `deliveries` if that is given, or else falls by one with `uncounts`. The `forced`
    entries are made claimable even if they were not pending.
    """
    pending = call.group.pending
    offsets = _offsets_by_id(forced)
    released = 0
    call.require_room(forced)
    for entry_id in ids:
        entry = pending.get(entry_id)
        if entry is None and entry_id in offsets:
            entry = PendingEntry(offsets[entry_id], consumer=None, delivered_ms=0, deliveries=0)
        if entry is not None:
            if deliveries is not None:
                count = deliveries
            elif uncounts:
                count = max(0, entry.deliveries - 1)
            else:  # keep the count; `max` is only a guard, since the gateway passes on no negative RETRYCOUNT
                count = max(0, entry.deliveries)
            call.put(entry_id, entry.offset, consumer=None, delivered_ms=0, deliveries=count)
            released += 1
    call.wake_readers()
    return released


def summarize_pending(state: State, name: bytes) -> list[Any]:
    """XPENDING without a range. The value is [count, lowest ID, highest ID, (consumer, count) pairs]."""
    group = state.stream_groups.groups.get(name)
    if group is None:
        return [Status.NO_GROUP, None]
    # Nacked entries have no consumer, and are counted under None.
    counts = sorted((consumer, count) for consumer, count in group.pending.counts.items() if consumer is not None)
    return [Status.OK, [len(group.pending), *group.pending.bounds, counts]]


def list_pending(
    state: State,
    now_ms: int,
    name: bytes,
    first_id: int,
    last_id: int,
    limit: int,
    consumer: bytes | None,
    min_idle_ms: int,
) -> list[Any]:
    """Scan a bounded part of a range. The value is [log time, rows, the next ID to scan or None]."""
    group = state.stream_groups.groups.get(name)
    if group is None:
        return [Status.NO_GROUP, None]
    if min_idle_ms and None not in group.pending.counts:  # an entry without a consumer is always idle
        oldest_id = next(group.pending.longest_idle(), None)
        if oldest_id is None or not is_idle(group.pending[oldest_id], now_ms, min_idle_ms):
            return [Status.OK, [now_ms, [], None]]
    ids = group.pending.ids(first_id, last_id, consumer)
    rows: list[list[Any]] = []
    for _ in range(COMMAND_ENTRIES_MAX):
        if len(rows) >= limit:
            break
        entry_id = next(ids, None)
        if entry_id is None:
            break
        entry = group.pending[entry_id]
        if is_idle(entry, now_ms, min_idle_ms):
            rows.append([entry_id, entry.consumer, entry.delivered_ms, entry.deliveries])
    return [Status.OK, [now_ms, rows, next(ids, None)]]


def is_idle(entry: PendingEntry, now_ms: int, min_idle_ms: int) -> bool:
    return entry.consumer is None or now_ms - entry.delivered_ms >= min_idle_ms


def _offsets_by_id(pairs: Pairs) -> dict[int, int]:
    return {entry_id: offset for entry_id, offset in pairs}  # noqa: C416  # `dict` is typed for tuples only


def _one_more(deliveries: int) -> int:
    return min(deliveries + 1, DELIVERIES_MAX)
