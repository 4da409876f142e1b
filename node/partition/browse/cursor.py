"""Cursor, paging and message formatting for peek requests. Does no I/O.

Settled records, and records whose state does not match the query, are skipped without being read.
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
    RETURNED,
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

READY = "ready"
WAITING = "waiting"
KINDS_BY_STATE_NAME = {
    READY: (RETURNED,),
    WAITING: (RETURNED,),
    "leased": (LEASED,),
    "delayed": (DELAYED,),
    "held": (HELD,),
    "dead-letter": (DEAD_LETTER_PENDING,),
    "": (LEASED, RETURNED, DELAYED, HELD, DEAD_LETTER_PENDING),
}
"""The `RecordState` kinds for each user-facing state name."""
_STATE_NAMES = {LEASED: "leased", DELAYED: "delayed", HELD: "held", DEAD_LETTER_PENDING: "dead-letter"}

Cursor = tuple[int, int]
"""The (priority, offset) at which a scan resumes. The priority is ignored in offset order.

Clients start at PRIORITY_MAX, which therefore includes the higher AMQP priorities. To resume among those, or after
them, the cursor has the priority plus one.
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


class Page:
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
    shared: SharedSubscription, query: PeekQuery, cursor: Cursor, next_offset: int, page: Page
) -> StateSpan | None:
    """Return the next records to examine in the query's order, or None at the end."""
    if query.order == "offset":
        return by_offset(shared, cursor[1], next_offset, KINDS_BY_STATE_NAME[query.state], page)
    return by_delivery(shared, cursor, next_offset)


def by_offset(
    shared: SharedSubscription, offset: int, next_offset: int, kinds: tuple[int, ...], page: Page
) -> StateSpan | None:
    """Return the first records at or after `offset` whose state is one of `kinds`, or None at the end."""
    scanned, scan_end = 0, offset
    for first, last, state in islice(shared.window.runs_from(offset), STEP_RUNS):
        scanned += 1
        if state.kind in kinds:
            page.charge_runs(scanned)
            return StateSpan(max(first, offset), last, state)
        scan_end = last + 1
    page.charge_runs(scanned)
    if scanned == STEP_RUNS:
        return StateSpan(offset, scan_end - 1, None)
    first = max(offset, shared.window.end)
    return StateSpan(first, next_offset - 1, UNDELIVERED) if RETURNED in kinds and first < next_offset else None


def by_delivery(shared: SharedSubscription, cursor: Cursor, next_offset: int) -> StateSpan | None:
    """Return the next ready records in delivery order, or None at the end."""
    priority, offset = cursor
    shifts = priority > PRIORITY_MAX or next(shared.window.ready.levels())[0] > PRIORITY_MAX
    for level, ready in shared.window.ready.levels():
        level += shifts and level >= PRIORITY_MAX
        if level <= priority or priority == PRIORITY_MAX:
            found = next(ready.ranges_from(offset if level == priority else 0), None)
            if found is not None:
                first, last, state = next(shared.window.runs_from(found[0]))
                return StateSpan(max(first, found[0]), min(last, found[1]), state, level)
    first, last = max(offset if priority == 0 else 0, shared.window.end), next_offset - 1
    for reserved in shared.window.reserved.ranges_from(first):  # skip records reserved for a consumer
        if reserved[0] > first:
            last = min(last, reserved[0] - 1)
            break
        first = reserved[1] + 1
    return StateSpan(first, last, UNDELIVERED) if first <= last else None


def has_header(record: Record, name: str, value: bytes | None) -> bool:
    """Return whether a record has the header `name` with `value`, or with any value if `value` is None."""
    if name.encode() not in record.packed_headers:  # fast path that avoids parsing the headers
        return False
    return any(each == name and value in (None, actual or b"") for each, actual in record.headers)


def state_name(shared: SharedSubscription, offset: int, state: RecordState, now_ms: int) -> str:
    """Return a record's user-facing state, or an empty string if it expired or its transaction aborted."""
    if state.kind != RETURNED:
        return _STATE_NAMES[state.kind]
    if shared.uncommitted is not None and any(offset in each for each in shared.uncommitted):
        return "" if offset in shared.uncommitted[0] else _STATE_NAMES[HELD]
    attributes = shared.window.attributes
    if not attributes or offset >= shared.window.end:
        return READY
    expires_at_ms = attributes.expiry.at(offset)
    if expires_at_ms is not None and expires_at_ms <= now_ms and shared.window.expires:
        return ""
    return READY if any(attributes.priority_runs(offset, offset)) else WAITING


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
    if state.excused:
        fields["attempts"] = state.deliveries - state.excused
    if state.deliveries:
        fields["first_delivery_ms"] = state.first_delivery_ms
    if state.kind == LEASED:
        fields |= {"consumer": state.consumer, "lease_id": state.lease_id, "leased_ms": state.leased_ms}
    until_ms = state.until_ms
    if state.kind == DELAYED and until_ms == NEVER_MS:  # delayed at publish: the schedule has the time
        until_ms = shared.window.attributes.schedule.at(record.offset) or NEVER_MS
    if until_ms < NEVER_MS and (state.kind != LEASED or has_deadline(state.leased_ms, until_ms)):
        fields["until_ms"] = until_ms
    expires_at_ms = shared.window.attributes.expiry.at(record.offset)
    if expires_at_ms is not None:
        fields["expires_at_ms"] = expires_at_ms
    return fields
