"""Looking at a partition's shared subscriptions without touching them: nothing is leased, counted or changed.

    peek      place ──> next piece (node/partition/browse_cursor.py) ──> its batch, from memory or disk ──> what is sought ──┐
                ^ └─────────── go on, until the page is full, nothing is left, or enough was looked at <─────┘
    pending   exceptions, one after the other ──> those that somebody holds
    trace     one message: what it is, and what is remembered of it (node/partition/trace.py)

Who looks is answered by the leader, once it is certain that it still leads. A look takes place in small steps, and
others work between them: what a page says of a message was true when it was written down, and may be over.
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
"""Looks at one partition that are under way at a time; each may have a few MiB of the log in memory."""
LOOKS_RETRY_MS = 100
"""What is told to whoever meets that limit."""


class Held(NamedTuple):
    """Which leases somebody wants to see."""

    subscription: str
    offset: int
    """From there on."""
    limit: int
    consumer: str
    """Of that one; "": of all."""
    idle_ms: int
    """Only if they began so long ago."""


class Traced(NamedTuple):
    """Of which message somebody wants to know."""

    subscription: str
    offset: int


class Looking:
    """Everybody who looks at one partition."""

    def __init__(
        self,
        name: str,
        state: PartitionState,
        log: GroupLog,
        tasks: Tasks,
        stamp_ms: Callable[[], int],
        dead_letter: Callable[[str], str] = lambda subscription: "",
    ) -> None:
        """`stamp_ms`: the leader's time. `dead_letter`: where what a subscription gives up goes now."""
        self._name = name
        self._state = state
        self._log = log
        self._tasks = tasks
        self._stamp_ms = stamp_ms
        self._dead_letter = dead_letter
        self._under_way = 0

    def peek(self, sought: Sought, promise: Promise[dict[str, Any]]) -> None:
        """A page of messages: `messages`, each a map, and `after`, the place to go on from (None: that is all)."""
        self._begin("peek", self._peek, sought, promise)

    def pending(self, held: Held, promise: Promise[dict[str, Any]]) -> None:
        """A page of what is leased: `ranges`, each a map, and `after`, as for `peek`."""
        self._begin("pending", self._pending, held, promise)

    def trace(self, traced: Traced, promise: Promise[dict[str, Any]]) -> None:
        """Where one message is and what has happened to it: see `story`, with `published_ms`."""
        self._begin("trace", self._trace, traced, promise)

    def _begin(
        self, what: str, look: Callable[[Any], Awaitable[Any]], wanted: Any, promise: Promise[dict[str, Any]]
    ) -> None:
        if self._under_way >= LOOKS_MAX:
            promise.reject(
                Overloaded(
                    f"{LOOKS_MAX} others look at {self._name} right now; nothing was looked at; try again",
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
        except Exception as error:  # a defect in looking must not end the node, and who looks needs an answer
            structlog.get_logger("plait.partition").error("look failed", partition=self._name, exc_info=error)
            promise.reject(InternalError(f"{self._name} failed at this; nothing was changed"))
        finally:
            self._under_way -= 1

    def _shared(self, subscription: str) -> SharedSubscription:
        """As it is now: a replica that fell behind has others by then."""
        shared = self._state.shared.get(subscription)
        if shared is None:
            raise NotFound(f"{self._name} has no shared subscription {subscription!r}: there is nothing to see")
        return shared

    # messages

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
        """Read the stretch of the log with a record; where to go on: if it is done meanwhile, it may be gone."""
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
        """Put into the page what is sought of records in one state; the offset behind the last one seen."""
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

    # leases

    async def _pending(self, held: Held) -> dict[str, Any]:
        page = Page(min(held.limit, PENDING_RANGES_MAX))
        offset: int | None = held.offset
        while offset is not None and not page.is_over:
            await _rest(page)
            offset = self._list_held(page, held, offset)
        return {"ranges": page.found, "after": None if offset is None else (0, offset)}

    def _list_held(self, page: Page, held: Held, offset: int) -> int | None:
        """One step; the offset to go on from, or None."""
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

    # one message

    async def _trace(self, traced: Traced) -> dict[str, Any]:
        offset, next_offset = traced.offset, self._state.next_offset
        if offset >= next_offset:
            raise NotFound(f"{self._name} has no message {offset} yet; the next one gets offset {next_offset}")
        published_ms = await self._published_ms(offset)
        dead_letter = self._dead_letter(traced.subscription)
        found = story(self._shared(traced.subscription), offset, self._stamp_ms(), dead_letter)
        return {**found, "published_ms": published_ms}

    async def _published_ms(self, offset: int) -> int | None:
        """When a record was stored; None: its batch is not kept any more."""
        entries = self._log.cached_marks(offset, 1)
        try:
            found = entries if entries is not None else await self._log.read_marks(offset, 1)
        except StorageDamaged:
            return None
        return read_envelope(found[0].payload).stamp_ms if found and found[0].mark <= offset else None


async def _rest(page: Page) -> None:
    """Let others work, if it is time."""
    if page.step >= 1:
        page.step = 0.0
        await trio.lowlevel.checkpoint()


def _listed(held: record_state.Pending) -> dict[str, Any]:
    found = held._asdict()
    if held.deadline_ms >= NEVER_MS:
        del found["deadline_ms"]
    return found
