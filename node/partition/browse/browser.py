"""Read-only browsing of a queue or shared subscription: peek, pending leases, message trace and forecast.

The leader serves these requests after confirming its leadership. Nothing is leased, counted or changed. A scan
yields to the event loop between steps, so a page is not a consistent snapshot.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

import structlog
import trio

from cluster.model.topic_settings import Settings
from node.delivery import record_state
from node.delivery.lease_owners import has_deadline
from node.delivery.record_state import LEASED, RecordState
from node.delivery.subscription import SharedSubscription
from node.partition.browse.cursor import (
    SHOWN_READY,
    STEP_RECORDS,
    STEP_RUNS,
    BrowsePage,
    Cursor,
    PeekQuery,
    describe_message,
    has_header,
    next_span,
    state_name,
)
from node.partition.browse.trace import trace_record
from node.partition.retention.forecast import forecast
from node.records.cache import RecordCache
from node.records.entries import read_envelope
from node.records.filtering import matcher_of
from node.records.tiered_log import RecordLog
from node.state.machine import PartitionState
from plait.wire.batch import RecordRun, iterate_run
from plait.wire.errors import InternalError, NotFound, Overloaded, PlaitError, StorageDamaged
from plait.wire.filters import Filter
from plait.wire.native.requests.browse import PEEK_MESSAGES_MAX, PENDING_RANGES_MAX
from replication.runtime.environment import Clock, Tasks
from replication.runtime.promise import Promise

BROWSE_REQUESTS_MAX = 4
"""Maximum concurrent browse requests per partition. Each may hold a few MiB of the log in memory."""
BROWSE_RETRY_MS = 100
"""Retry delay suggested to clients that exceed the limit on concurrent browse requests."""


class PendingQuery(NamedTuple):
    subscription: str
    offset: int
    """The first offset to consider."""
    limit: int
    consumer: str
    """List only this consumer's leases; empty for all consumers."""
    idle_ms: int
    """List only leases at least this old."""


class TraceQuery(NamedTuple):
    subscription: str
    offset: int


class Browser:
    """Serves one partition's read-only inspection requests: peek, pending leases, message trace and forecast."""

    def __init__(
        self,
        name: str,
        state: PartitionState,
        log: RecordLog,
        tasks: Tasks,
        log_time_ms: Callable[[], int],
        dead_letter: Callable[[str], str] = lambda subscription: "",
        filter_of: Callable[[str], Filter | None] = lambda subscription: None,
    ) -> None:
        """`dead_letter` maps a subscription's name to the name of its dead-letter queue."""
        self._name = name
        self._state = state
        self._log = log
        self._tasks = tasks
        self._log_time_ms = log_time_ms
        self._dead_letter = dead_letter
        self._filter_of = filter_of
        self._in_flight = 0

    def peek(self, query: PeekQuery, promise: Promise[dict[str, Any]]) -> None:
        """Resolve `promise` with a page of `messages` and the cursor `after` (None on the last page)."""
        self._start("peek", self._peek, query, promise)

    def pending(self, query: PendingQuery, promise: Promise[dict[str, Any]]) -> None:
        """Resolve `promise` with a page of leased `ranges` and the cursor `after` (None on the last page)."""
        self._start("pending", self._pending, query, promise)

    def trace(self, query: TraceQuery, promise: Promise[dict[str, Any]]) -> None:
        """Resolve `promise` with a message's state and history (see `trace_record`), plus `published_ms`."""
        self._start("trace", self._trace, query, promise)

    def forecast(self, settings: Settings, clock: Clock, promise: Promise[dict[str, Any]]) -> None:
        """Resolve `promise` with what `settings` would remove."""
        handler = partial(forecast, self._state, RecordCache(self._log, self._tasks), clock, self._log_time_ms())
        self._start("forecast", handler, settings, promise)

    def _start(
        self,
        operation: str,
        handler: Callable[[Any], Awaitable[Any]],
        query: Any,
        promise: Promise[dict[str, Any]],
    ) -> None:
        if self._in_flight >= BROWSE_REQUESTS_MAX:
            promise.reject(
                Overloaded(
                    f"{self._name} is already serving {BROWSE_REQUESTS_MAX} browse requests; try again",
                    reason="looks",
                    retry_after_ms=BROWSE_RETRY_MS,
                )
            )
            return
        self._in_flight += 1
        self._tasks.spawn(f"{self._name}/{operation}", self._run, handler, query, promise)

    async def _run(
        self, handler: Callable[[Any], Awaitable[Any]], query: Any, promise: Promise[dict[str, Any]]
    ) -> None:
        try:
            promise.resolve(await handler(query))
        except PlaitError as error:
            promise.reject(error)
        except Exception as error:  # a bug here must not stop the node or leave the client waiting
            structlog.get_logger("plait.partition").error("look failed", partition=self._name, exc_info=error)
            promise.reject(InternalError(f"internal error in {self._name}; nothing was changed"))
        finally:
            self._in_flight -= 1

    def _shared(self, subscription: str) -> SharedSubscription:
        """Look up a subscription. Do not keep the result across an await: a snapshot may replace it."""
        shared = self._state.shared.get(subscription)
        if shared is None:
            raise NotFound(f"{self._name} has no shared subscription {subscription!r}")
        return shared

    # Peek

    async def _peek(self, query: PeekQuery) -> dict[str, Any]:
        source = RecordCache(self._log, self._tasks)
        page = BrowsePage(min(query.limit, PEEK_MESSAGES_MAX))
        cursor: Cursor | None = (query.priority, query.offset)
        if query.order == "offset" and query.since_ms:
            # Skip the batches that are too old. In offset order, the cursor's priority is unused.
            cursor = 0, max(query.offset, self._state.time_index.before_timestamp(query.since_ms))
        while cursor is not None:
            await _yield_if_due(page)
            shared = self._shared(query.subscription)
            # A span is the next range of offsets with one delivery state and priority, or None at the end. It is
            # looked up even for a finished page, so that the last page gets no cursor.
            span = next_span(shared, query, cursor, self._state.next_offset, page)
            if span is None:
                cursor = None
            elif page.is_finished:
                break
            elif span.state is None:  # records to skip
                cursor = span.priority, span.last + 1
            else:
                run = source.run(span.first, min(span.last, span.first + STEP_RECORDS - 1))
                if run is None:  # not in memory: load it, and try again
                    next_offset = await self._load(source, query.subscription, span.first)
                else:
                    next_offset = self._add_matches(page, query, shared, span.state, run)
                cursor = span.priority, next_offset
        return {"messages": page.items, "after": cursor, "records_read": page.records_read}

    async def _load(self, source: RecordCache, subscription: str, offset: int) -> int:
        """Load a record from disk and return the offset to resume at, skipping a record that was removed.

        A record that was settled meanwhile may be gone from disk, which is not damage.
        """
        try:
            await source.load(offset)
            return offset
        except StorageDamaged:
            shared = self._shared(subscription)
            # Records from `window.end` on were never delivered. For an earlier one, `window.runs` has a delivery
            # state until it is settled.
            is_unsettled = offset >= shared.window.end or shared.window.runs(offset, offset)
            if is_unsettled:
                raise
            return offset + 1

    def _add_matches(
        self, page: BrowsePage, query: PeekQuery, shared: SharedSubscription, state: RecordState, run: RecordRun
    ) -> int:
        """Add the matching records of `run` to the page, and return the offset to resume at."""
        page.charge_records(run)
        now_ms = self._log_time_ms()
        record_filter = self._filter_of(query.subscription)
        matcher = matcher_of(record_filter) if record_filter is not None else None
        for record in iterate_run(run):
            if page.is_full:
                return record.offset
            timestamp_ms = max(0, record.timestamp_ms)  # -1 means none, and a `since_ms` of 0 excludes nothing
            if not query.since_ms <= timestamp_ms < query.until_ms:
                continue
            if query.header and not has_header(record, query.header, query.value):
                continue
            # Below `filtered_until`, the subscription has already dropped the records that fail its filter.
            if matcher and record.offset >= shared.window.filtered_until and not matcher.matches(record):
                continue
            shown_state = state_name(shared, record.offset, state, now_ms)
            is_expired_or_aborted = shown_state == ""
            if is_expired_or_aborted or query.state not in ("", shown_state):  # a query with "" takes any state
                continue
            if query.order == "offset" or shown_state == SHOWN_READY:  # delivery order lists only ready messages
                size_bytes = len(record.value or b"") + len(record.key or b"") + len(record.packed_headers)
                page.add(describe_message(shared, record, state, shown_state), size_bytes)
        return run.last_offset + 1

    # Pending leases

    async def _pending(self, query: PendingQuery) -> dict[str, Any]:
        page = BrowsePage(min(query.limit, PENDING_RANGES_MAX))
        offset: int | None = query.offset
        while offset is not None and not page.is_finished:
            await _yield_if_due(page)
            offset = self._scan_leases(page, query, offset)
        # A cursor is (priority, offset), as in a peek. The priority is unused here.
        return {"ranges": page.items, "after": None if offset is None else (0, offset)}

    def _scan_leases(self, page: BrowsePage, query: PendingQuery, offset: int) -> int | None:
        """Add matching leases to `page` in a bounded scan. Return the offset to resume at, or None at the end."""
        now_ms = self._log_time_ms()
        scanned = 0
        next_offset = offset
        for first, last, state in islice(self._shared(query.subscription).window.runs_from(offset), STEP_RUNS):
            if page.is_full:
                page.charge_runs(scanned)
                return next_offset
            scanned += 1
            next_offset = last + 1
            if state.kind == LEASED and query.consumer in ("", state.consumer):
                lease = record_state.pending(max(first, offset), last, state, now_ms)
                if lease.idle_ms >= query.idle_ms:
                    page.add(_describe_lease(lease), size_bytes=0)
        page.charge_runs(scanned)
        may_have_more = scanned == STEP_RUNS
        return next_offset if may_have_more else None

    # Trace

    async def _trace(self, query: TraceQuery) -> dict[str, Any]:
        offset = query.offset
        next_offset = self._state.next_offset
        if offset >= next_offset:
            raise NotFound(f"{self._name} has no message {offset} yet; the next one gets offset {next_offset}")
        published_ms = await self._published_ms(offset)
        dead_letter = self._dead_letter(query.subscription)
        trace = trace_record(self._shared(query.subscription), offset, self._log_time_ms(), dead_letter)
        return {**trace, "published_ms": published_ms}

    async def _published_ms(self, offset: int) -> int | None:
        """Return the log time at which a record was stored, or None if its batch has been removed."""
        entries = self._log.cached_from_offset(offset, max_bytes=1)  # still returns one whole batch
        if entries is None:
            try:
                entries = await self._log.read_from_offset(offset, max_bytes=1)
            except StorageDamaged:
                return None
        if not entries or entries[0].base_offset > offset:
            return None
        return read_envelope(entries[0].payload).log_time_ms


async def _yield_if_due(page: BrowsePage) -> None:
    """Yield to the event loop if the scan has done enough work since it last yielded."""
    if page.step >= 1:  # `step` is the used fraction of the work allowed between two yields
        page.step = 0.0
        await trio.lowlevel.checkpoint()


def _describe_lease(lease: record_state.Pending) -> dict[str, Any]:
    fields = lease._asdict()
    if not has_deadline(lease.first_delivery_ms, lease.deadline_ms):
        del fields["deadline_ms"]
    return fields
