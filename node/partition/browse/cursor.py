"""Cursor, paging and message formatting for peek requests. Does no I/O.

Settled records, and records whose state does not match the query, are skipped without being read.

Records from `window.end` on were never delivered, and have no stored state.
"""

from __future__ import annotations

from itertools import islice
from typing import Any, NamedTuple

from node.delivery.lease_owners import has_deadline
from node.delivery.record_state import (
    DEAD_LETTER_PENDING,
    DELAYED,
    HELD,
    LEASED,
    NEVER_MS,
    READY,
    UNDELIVERED,
    RecordState,
)
from node.delivery.subscription import SharedSubscription
from plait.wire.batch import Record, RecordRun
from plait.wire.headers.delivery import PRIORITY_MAX

PAGE_BYTES = 1 << 20
"""Message bytes at which a page is full. The last message may exceed the limit."""
SCAN_RECORDS_MAX = 10_000
"""Records that one browse request reads before it returns a cursor."""
SCAN_BYTES_MAX = 8 << 20
"""Record bytes that one browse request reads before it returns a cursor."""
SCAN_RUNS_MAX = 200_000
"""Offset ranges that one browse request scans before it returns a cursor."""
STEP_RECORDS = 200
"""Records that a browse request reads before yielding to the event loop."""
STEP_BYTES = 1 << 20
"""Record bytes that a browse request reads before yielding to the event loop."""
STEP_RUNS = 2_000
"""Offset ranges that a browse request scans before yielding to the event loop."""
BATCH_AS_RECORDS = 10
"""Extra records counted per decoded batch when deciding whether a scan should yield to the event loop."""

SHOWN_READY = "ready"
SHOWN_WAITING = "waiting"
"""The state of a record that would be ready, but is behind another record of its message group."""
KINDS_BY_STATE_NAME = {
    SHOWN_READY: (READY,),
    SHOWN_WAITING: (READY,),
    "leased": (LEASED,),
    "delayed": (DELAYED,),
    "held": (HELD,),
    "dead-letter": (DEAD_LETTER_PENDING,),
    "": (LEASED, READY, DELAYED, HELD, DEAD_LETTER_PENDING),
}
"""The `RecordState` kinds for each user-facing state name."""
_STATE_NAMES = {LEASED: "leased", DELAYED: "delayed", HELD: "held", DEAD_LETTER_PENDING: "dead-letter"}

Cursor = tuple[int, int]
"""The (priority, offset) at which a scan resumes. The priority is ignored in offset order.

Clients start a scan with PRIORITY_MAX (9), so that value must mean "from the highest priority". But AMQP
priorities can exceed 9. In a queue with such priorities, cursors therefore avoid the value 9: they store priority
9 as 10, 10 as 11, and so on.
"""


class PeekQuery(NamedTuple):
    subscription: str
    order: str
    """Either "offset", or "delivery" for only the ready messages, in delivery order."""
    priority: int
    offset: int
    """The first offset to consider. In delivery order, the scan resumes at (`priority`, `offset`)."""
    limit: int
    state: str
    """The state that messages must be in, such as "ready" or "leased"; empty for any state."""
    header: str
    """The name of a header that messages must have; empty for no filter."""
    value: bytes | None
    """The value that the header must have; None for any value."""
    since_ms: int
    until_ms: int
    """Only messages with `since_ms <= timestamp < until_ms` match."""


class StateSpan(NamedTuple):
    """Consecutive records in the same state. A `state` of None marks records to skip."""

    first: int
    last: int
    state: RecordState | None
    priority: int = 0


class BrowsePage:
    """The results of one browse request, and the work spent on them."""

    __slots__ = ("_bytes_read", "_remaining", "_runs_scanned", "_size_bytes", "items", "records_read", "step")

    def __init__(self, limit: int) -> None:
        self.items: list[dict[str, Any]] = []
        self.records_read = 0
        self.step = 0.0
        """Work done since the scan last yielded to the event loop. It yields again when this reaches 1."""
        self._remaining = limit
        self._size_bytes = 0
        self._bytes_read = 0
        self._runs_scanned = 0

    @property
    def is_full(self) -> bool:
        return self._remaining <= 0 or self._size_bytes >= PAGE_BYTES

    @property
    def is_finished(self) -> bool:
        """Whether the page is full or the request has used its scan budget."""
        return (
            self.is_full
            or self.records_read >= SCAN_RECORDS_MAX
            or self._bytes_read >= SCAN_BYTES_MAX
            or self._runs_scanned >= SCAN_RUNS_MAX
        )

    def add(self, item: dict[str, Any], size_bytes: int) -> None:
        self.items.append(item)
        self._remaining -= 1
        self._size_bytes += size_bytes

    def charge_runs(self, runs: int) -> None:
        self._runs_scanned += runs
        self.step += runs / STEP_RUNS

    def charge_records(self, run: RecordRun) -> None:
        self.records_read += run.count
        self._bytes_read += len(run.body)
        self.step += (run.count + BATCH_AS_RECORDS) / STEP_RECORDS + len(run.body) / STEP_BYTES


def next_span(
    shared: SharedSubscription, query: PeekQuery, cursor: Cursor, next_offset: int, page: BrowsePage
) -> StateSpan | None:
    """Return the next records to examine in the query's order, or None at the end."""
    if query.order == "offset":
        _, offset = cursor
        return by_offset(shared, offset, next_offset, KINDS_BY_STATE_NAME[query.state], page)
    return by_delivery(shared, cursor, next_offset)


def by_offset(
    shared: SharedSubscription, offset: int, next_offset: int, kinds: tuple[int, ...], page: BrowsePage
) -> StateSpan | None:
    """Return the first records at or after `offset` whose state is one of `kinds`, or None at the end."""
    scanned = 0
    scan_end = offset
    for first, last, state in islice(shared.window.runs_from(offset), STEP_RUNS):
        scanned += 1
        if state.kind in kinds:
            page.charge_runs(scanned)
            return StateSpan(max(first, offset), last, state)
        scan_end = last + 1
    page.charge_runs(scanned)
    if scanned == STEP_RUNS:  # nothing so far; the caller skips these and calls again
        return StateSpan(offset, scan_end - 1, state=None)
    # No stored run matches, which leaves the records that were never delivered.
    first = max(offset, shared.window.end)
    return StateSpan(first, next_offset - 1, UNDELIVERED) if READY in kinds and first < next_offset else None


def by_delivery(shared: SharedSubscription, cursor: Cursor, next_offset: int) -> StateSpan | None:
    """Return the next ready records in delivery order, or None at the end.

    Delivery order goes through the priority levels from the highest down, and through each level by offset.
    """
    cursor_level, offset = cursor
    highest, _ = next(shared.window.ready.levels())
    # A cursor above PRIORITY_MAX shows that the queue had AMQP priorities earlier in this scan.
    has_amqp_priorities = cursor_level > PRIORITY_MAX or highest > PRIORITY_MAX
    # A scan begins at offset 0. So this cursor resumes in priority 9, and is older than the AMQP priorities.
    if has_amqp_priorities and cursor_level == PRIORITY_MAX and offset > 0:
        cursor_level += 1
    # With AMQP priorities, a cursor at 9 begins the scan. Without them, 9 is the highest level, so that cursor
    # resumes in it. Either way, no level has been finished yet.
    starts_at_highest = cursor_level == PRIORITY_MAX
    for priority, ready in shared.window.ready.levels():
        level = priority  # the number that a cursor stores for this priority
        if has_amqp_priorities and priority >= PRIORITY_MAX:
            level = priority + 1  # 9 becomes 10 and so on, which leaves 9 to mean the start of a scan
        is_already_scanned = level > cursor_level and not starts_at_highest
        if is_already_scanned:
            continue
        resume_offset = offset if level == cursor_level else 0
        ready_range = next(ready.ranges_from(resume_offset), None)
        if ready_range is not None:
            ready_first, ready_last = ready_range
            first, last, state = next(shared.window.runs_from(ready_first))
            return StateSpan(max(first, ready_first), min(last, ready_last), state, level)

    # Last come the records that were never delivered, except those that are reserved for a consumer.
    # They have priority 0, so the cursor's offset applies to them only if the cursor has that priority too.
    first = max(offset, shared.window.end) if cursor_level == 0 else shared.window.end
    last = next_offset - 1
    # Skip a reserved range that begins at `first`, and end before the next one.
    for reserved_first, reserved_last in shared.window.reserved.ranges_from(first):
        if reserved_first > first:
            last = min(last, reserved_first - 1)
            break
        first = reserved_last + 1
    return StateSpan(first, last, UNDELIVERED) if first <= last else None


def has_header(record: Record, name: str, value: bytes | None) -> bool:
    """Return whether a record has the header `name` with `value`, or with any value if `value` is None."""
    if name.encode() not in record.packed_headers:  # fast path that avoids parsing the headers
        return False
    values = [actual or b"" for header, actual in record.headers if header == name]
    return bool(values) if value is None else value in values


def state_name(shared: SharedSubscription, offset: int, state: RecordState, now_ms: int) -> str:
    """Return a record's user-facing state, or an empty string if it expired or its transaction aborted."""
    if state.kind != READY:
        return _STATE_NAMES[state.kind]
    if shared.uncommitted is not None:
        aborted, in_open_transaction = shared.uncommitted
        if offset in aborted:
            return ""
        if offset in in_open_transaction:
            return _STATE_NAMES[HELD]
    attributes = shared.window.attributes
    if not attributes or offset >= shared.window.end:
        return SHOWN_READY
    expires_at_ms = attributes.expiry.at(offset)
    if expires_at_ms is not None and expires_at_ms <= now_ms and shared.window.expires:
        return ""
    # `priority_runs` leaves out the records that their message group blocks.
    unblocked_runs = attributes.priority_runs(offset, offset)
    return SHOWN_READY if any(unblocked_runs) else SHOWN_WAITING


def describe_message(shared: SharedSubscription, record: Record, state: RecordState, name: str) -> dict[str, Any]:
    """Format a message for a peek response, omitting fields that do not apply."""
    fields = {
        "offset": record.offset,
        "timestamp_ms": record.timestamp_ms,
        "key": record.key,
        "value": record.value,
        "headers": record.packed_headers,
        "state": name,
        "deliveries": state.deliveries,
    }
    if state.excused:  # some deliveries do not count toward `max_deliveries`
        fields["attempts"] = state.deliveries - state.excused
    if state.suspicion:
        fields["crashes"] = state.suspicion
    if state.deliveries:
        fields["first_delivery_ms"] = state.first_delivery_ms
    if state.kind == LEASED:
        fields |= {"consumer": state.consumer, "lease_id": state.lease_id, "leased_ms": state.leased_ms}
    until_ms = state.until_ms
    if state.kind == DELAYED and until_ms == NEVER_MS:  # delayed at publish: the schedule has the time
        until_ms = shared.window.attributes.schedule.at(record.offset) or NEVER_MS
    # Leave out a time that never comes, such as the end of an AMQP consumer's lease.
    if until_ms < NEVER_MS and (state.kind != LEASED or has_deadline(state.leased_ms, until_ms)):
        fields["until_ms"] = until_ms
    expires_at_ms = shared.window.attributes.expiry.at(record.offset)
    if expires_at_ms is not None:
        fields["expires_at_ms"] = expires_at_ms
    return fields
