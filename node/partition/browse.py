"""Read-only browsing of a queue or shared subscription: peek, pending leases and message trace.

The leader serves these requests after confirming its leadership. Nothing is leased, counted or changed. A scan
yields to the event loop between steps, so a page is not a consistent snapshot.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from itertools import islice
from typing import Any, NamedTuple

import structlog
import trio

from node.delivery import record_state
from node.delivery.record_state import LEASED, NEVER_MS, RecordState
from node.delivery.subscription import SharedSubscription
from node.partition.browse_cursor import (
    READY,
    STEP_RECORDS,
    STEP_RUNS,
    Page,
    Place,
    Sought,
    described,
    has_header,
    next_piece,
    word_of,
)
from node.partition.trace import story
from node.records.cache import RecordSource
from node.records.entries import read_envelope
from node.state.machine import PartitionState
from plait.wire.batch import RecordRun, iterate_run
from plait.wire.browse import PEEK_MESSAGES_MAX, PENDING_RANGES_MAX
from plait.wire.errors import InternalError, NotFound, Overloaded, PlaitError, StorageDamaged
from replication.runtime.actor import Promise
from replication.runtime.environment import Tasks
from replication.storage.log import GroupLog

LOOKS_MAX = 4
"""Maximum concurrent browse requests per partition. Each may hold a few MiB of the log in memory."""
LOOKS_RETRY_MS = 100
"""Retry delay suggested to clients that exceed the limit on concurrent browse requests."""


class Held(NamedTuple):
    """Selects the leases to list."""

    subscription: str
    offset: int
    """The first offset to consider."""
    limit: int
    consumer: str
    """List only this consumer's leases; empty for all consumers."""
    idle_ms: int
    """List only leases at least this old."""


class Traced(NamedTuple):
    """Identifies the message to trace."""

    subscription: str
    offset: int


class Looking:
    """Serves the browse requests of one partition."""

    def __init__(
        self,
        name: str,
        state: PartitionState,
        log: GroupLog,
        tasks: Tasks,
        stamp_ms: Callable[[], int],
        dead_letter: Callable[[str], str] = lambda subscription: "",
    ) -> None:
        """`log_time_ms` returns the log time; `dead_letter` returns a subscription's dead-letter queue."""
        self._name = name
        self._state = state
        self._log = log
        self._tasks = tasks
        self._stamp_ms = stamp_ms
        self._dead_letter = dead_letter
        self._under_way = 0

    def peek(self, sought: Sought, promise: Promise[dict[str, Any]]) -> None:
        """Resolve `promise` with a page of `messages` and the cursor `after` (None on the last page)."""
        self._begin("peek", self._peek, sought, promise)

    def pending(self, held: Held, promise: Promise[dict[str, Any]]) -> None:
        """Resolve `promise` with a page of leased `ranges` and the cursor `after` (None on the last page)."""
        self._begin("pending", self._pending, held, promise)

    def trace(self, traced: Traced, promise: Promise[dict[str, Any]]) -> None:
        """Resolve `promise` with a message's state and history (see `trace_record`), plus `published_ms`."""
        self._begin("trace", self._trace, traced, promise)

    def _begin(
        self, what: str, look: Callable[[Any], Awaitable[Any]], wanted: Any, promise: Promise[dict[str, Any]]
    ) -> None:
        if self._under_way >= LOOKS_MAX:
            promise.reject(
                Overloaded(
                    f"{self._name} is already serving {LOOKS_MAX} browse requests; try again",
                    reason="looks",
                    retry_after_ms=LOOKS_RETRY_MS,
                )
            )
            return
        self._under_way += 1
        self._tasks.spawn(f"{self._name}/{what}", self._answer, look, wanted, promise)

    async def _answer(
        self, look: Callable[[Any], Awaitable[Any]], wanted: Any, promise: Promise[dict[str, Any]]
    ) -> None:
        try:
            promise.resolve(await look(wanted))
        except PlaitError as error:
            promise.reject(error)
        except Exception as error:  # a bug here must not stop the node or leave the client waiting
            structlog.get_logger("plait.partition").error("look failed", partition=self._name, exc_info=error)
            promise.reject(InternalError(f"internal error in {self._name}; nothing was changed"))
        finally:
            self._under_way -= 1

    def _shared(self, subscription: str) -> SharedSubscription:
        """Look up a subscription. Do not keep the result across an await: a snapshot may replace it."""
        shared = self._state.shared.get(subscription)
        if shared is None:
            raise NotFound(f"{self._name} has no shared subscription {subscription!r}")
        return shared

    # Peek

    async def _peek(self, sought: Sought) -> dict[str, Any]:
        source, page = RecordSource(self._log, self._tasks), Page(min(sought.limit, PEEK_MESSAGES_MAX))
        place: Place | None = (sought.priority, sought.offset)
        if sought.order == "offset" and sought.since_ms:
            place = 0, max(sought.offset, self._state.milestones.before_timestamp(sought.since_ms))
        while place is not None:
            await _rest(page)
            shared = self._shared(sought.subscription)
            piece = next_piece(shared, sought, place, self._state.next_offset, page)
            if piece is None:
                place = None
            elif page.is_over:
                break
            elif piece.state is None:
                place = piece.priority, piece.last + 1
            elif (run := source.run(piece.first, min(piece.last, piece.first + STEP_RECORDS - 1))) is None:
                place = piece.priority, await self._load(source, sought.subscription, piece.first)
            else:
                place = piece.priority, self._show(page, sought, shared, piece.state, run)
        return {"messages": page.found, "after": place, "records_read": page.records_read}

    async def _load(self, source: RecordSource, subscription: str, offset: int) -> int:
        """Load a record from disk and return the offset to resume at, skipping a record that was removed."""
        try:
            await source.load(offset)
            return offset
        except StorageDamaged:
            shared = self._shared(subscription)
            if offset >= shared.window.end or shared.window.runs(offset, offset):
                raise
            return offset + 1

    def _show(
        self, page: Page, sought: Sought, shared: SharedSubscription, state: RecordState, run: RecordRun
    ) -> int:
        """Add the matching records of `run` to the page, and return the offset to resume at."""
        page.read(run)
        now_ms = self._stamp_ms()
        for record in iterate_run(run):
            if page.is_full:
                return record.offset
            if not sought.since_ms <= record.timestamp_ms < sought.until_ms:
                continue
            if sought.header and not has_header(record, sought.header, sought.value):
                continue
            word = word_of(shared, record.offset, state, now_ms)
            if word and sought.state in ("", word) and (sought.order == "offset" or word == READY):
                size_bytes = len(record.value or b"") + len(record.key or b"") + len(record.packed_headers)
                page.add(described(shared, record, state, word), size_bytes)
        return run.last_offset + 1

    # Pending leases

    async def _pending(self, held: Held) -> dict[str, Any]:
        page = Page(min(held.limit, PENDING_RANGES_MAX))
        offset: int | None = held.offset
        while offset is not None and not page.is_over:
            await _rest(page)
            offset = self._list_held(page, held, offset)
        return {"ranges": page.found, "after": None if offset is None else (0, offset)}

    def _list_held(self, page: Page, held: Held, offset: int) -> int | None:
        """Scan up to STEP_RUNS runs for matching leases. Return the offset to resume at, or None at the end."""
        now_ms, passed, behind = self._stamp_ms(), 0, offset
        for first, last, state in islice(self._shared(held.subscription).window.runs_from(offset), STEP_RUNS):
            if page.is_full:
                page.passed(passed)
                return behind
            passed, behind = passed + 1, last + 1
            if state.kind == LEASED and held.consumer in ("", state.consumer):
                found = record_state.pending(max(first, offset), last, state, now_ms)
                if found.idle_ms >= held.idle_ms:
                    page.add(_listed(found), 0)
        page.passed(passed)
        return behind if passed == STEP_RUNS else None

    # Trace

    async def _trace(self, traced: Traced) -> dict[str, Any]:
        offset, next_offset = traced.offset, self._state.next_offset
        if offset >= next_offset:
            raise NotFound(f"{self._name} has no message {offset} yet; the next one gets offset {next_offset}")
        published_ms = await self._published_ms(offset)
        dead_letter = self._dead_letter(traced.subscription)
        found = story(self._shared(traced.subscription), offset, self._stamp_ms(), dead_letter)
        return {**found, "published_ms": published_ms}

    async def _published_ms(self, offset: int) -> int | None:
        """Return the log time at which a record was stored, or None if its batch has been removed."""
        entries = self._log.cached_marks(offset, 1)
        try:
            found = entries if entries is not None else await self._log.read_marks(offset, 1)
        except StorageDamaged:
            return None
        return read_envelope(found[0].payload).stamp_ms if found and found[0].mark <= offset else None


async def _rest(page: Page) -> None:
    """Yield to the event loop if the current step has used its work budget."""
    if page.step >= 1:
        page.step = 0.0
        await trio.lowlevel.checkpoint()


def _listed(held: record_state.Pending) -> dict[str, Any]:
    found = held._asdict()
    if held.deadline_ms >= NEVER_MS:
        del found["deadline_ms"]
    return found
