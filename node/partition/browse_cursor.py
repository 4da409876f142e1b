"""What a shared subscription's records are to people who look, and where to look next. Pure.

    place ──by_offset, by_delivery──> piece: records of one state ──(read)──> word_of, described ──> page

What is done is skipped, and so is what is in a state that nobody asked for, without reading it.
"""

from __future__ import annotations

from itertools import islice
from typing import Any, NamedTuple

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

PAGE_BYTES = 1 << 20
"""Bytes of messages from which a page is not filled up any more; one large message may exceed it."""
LOOK_RECORDS = 10_000
"""Records that one request reads at most; then it says where to go on."""
LOOK_BYTES = 8 << 20
"""Bytes of records that one request reads, before it says where to go on."""
LOOK_RUNS = 200_000
"""Runs of equal state that one request passes at most."""
STEP_RECORDS = 200
"""Records that are looked at without letting others work."""
STEP_BYTES = 1 << 20
"""Bytes of records that are looked at without letting others work."""
STEP_RUNS = 2_000
"""Runs of equal state that are passed without letting others work."""
BATCH_AS_RECORDS = 10
"""Opening a batch takes about as long as looking at so many records."""

READY = "ready"
WAITING = "waiting"
KINDS_OF = {
    READY: (RETURNED,),
    WAITING: (RETURNED,),
    "leased": (LEASED,),
    "delayed": (DELAYED,),
    "held": (HELD,),
    "dead-letter": (DEAD_LETTER_PENDING,),
    "": (LEASED, RETURNED, DELAYED, HELD, DEAD_LETTER_PENDING),
}
"""The kinds of states (node/delivery/record_state.py) behind each word for them."""
_WORDS = {LEASED: "leased", DELAYED: "delayed", HELD: "held", DEAD_LETTER_PENDING: "dead-letter"}

Place = tuple[int, int]
"""(priority, offset): where to look next. By offset, the priority means nothing."""


class Sought(NamedTuple):
    """Which messages somebody wants to see."""

    subscription: str
    order: str
    """"offset", or "delivery": what can be delivered now, in the order in which it is."""
    priority: int
    offset: int
    """Where to begin: by offset there; in the order of delivery behind all of a higher priority."""
    limit: int
    state: str
    """One of KINDS_OF."""
    header: str
    """Only with a header of that name; "": any."""
    value: bytes | None
    """Only if that is its value; None: any."""
    since_ms: int
    until_ms: int
    """Only with a timestamp from the one on and before the other."""


class Piece(NamedTuple):
    """Consecutive records in one state; without a state there is nothing to see in them."""

    first: int
    last: int
    state: RecordState | None
    priority: int = 0


class Page:
    """What one request has found, and what it took."""

    __slots__ = ("_bytes_read", "_room", "_runs_passed", "_size_bytes", "found", "records_read", "step")

    def __init__(self, limit: int) -> None:
        self.found: list[dict[str, Any]] = []
        self.records_read = 0
        self.step = 0.0
        """What was done since others worked last; at 1 it is their turn."""
        self._room = limit
        self._size_bytes = 0
        self._bytes_read = 0
        self._runs_passed = 0

    @property
    def is_full(self) -> bool:
        """Nothing more may be added."""
        return self._room <= 0 or self._size_bytes >= PAGE_BYTES

    @property
    def is_over(self) -> bool:
        """It is full, or was looked for long enough."""
        return (
            self.is_full
            or self.records_read >= LOOK_RECORDS
            or self._bytes_read >= LOOK_BYTES
            or self._runs_passed >= LOOK_RUNS
        )

    def add(self, item: dict[str, Any], size_bytes: int) -> None:
        """Something that was sought."""
        self.found.append(item)
        self._room -= 1
        self._size_bytes += size_bytes

    def passed(self, runs: int) -> None:
        """States were looked at."""
        self._runs_passed += runs
        self.step += runs / STEP_RUNS

    def read(self, run: RecordRun) -> None:
        """Records are about to be looked at."""
        self.records_read += run.count
        self._bytes_read += len(run.body)
        self.step += (run.count + BATCH_AS_RECORDS) / STEP_RECORDS + len(run.body) / STEP_BYTES


def next_piece(
    shared: SharedSubscription, sought: Sought, place: Place, next_offset: int, page: Page
) -> Piece | None:
    """Where to look next; None: nowhere."""
    if sought.order == "offset":
        return by_offset(shared, place[1], next_offset, KINDS_OF[sought.state], page)
    return by_delivery(shared, place, next_offset)


def by_offset(
    shared: SharedSubscription, offset: int, next_offset: int, kinds: tuple[int, ...], page: Page
) -> Piece | None:
    """The next records from an offset on that are in a state of these kinds; None: there are none."""
    passed, behind = 0, offset
    for first, last, state in islice(shared.window.runs_from(offset), STEP_RUNS):
        passed += 1
        if state.kind in kinds:
            page.passed(passed)
            return Piece(max(first, offset), last, state)
        behind = last + 1
    page.passed(passed)
    if passed == STEP_RUNS:
        return Piece(offset, behind - 1, None)
    first = max(offset, shared.window.end)
    return Piece(first, next_offset - 1, UNDELIVERED) if RETURNED in kinds and first < next_offset else None


def by_delivery(shared: SharedSubscription, place: Place, next_offset: int) -> Piece | None:
    """The next records from a place on that can be delivered; None: there are none."""
    priority, offset = place
    for level, lane in shared.window.ready.lanes():
        if level <= priority:
            found = next(lane.ranges_from(offset if level == priority else 0), None)
            if found is not None:
                first, last, state = next(shared.window.runs_from(found[0]))
                return Piece(max(first, found[0]), min(last, found[1]), state, level)
    first, last = max(offset if priority == 0 else 0, shared.window.end), next_offset - 1
    for taken in shared.window.promised.ranges_from(first):  # they are on their way to somebody
        if taken[0] > first:
            last = min(last, taken[0] - 1)
            break
        first = taken[1] + 1
    return Piece(first, last, UNDELIVERED) if first <= last else None


def has_header(record: Record, name: str, value: bytes | None) -> bool:
    """Whether a record has such a header; `value` None: any value."""
    if name.encode() not in record.packed_headers:  # most have not, and need not be taken apart
        return False
    return any(each == name and value in (None, held or b"") for each, held in record.headers)


def word_of(shared: SharedSubscription, offset: int, state: RecordState, now_ms: int) -> str:
    """The state of a record as people call it; "": it has expired, or its transaction was given up."""
    if state.kind != RETURNED:
        return _WORDS[state.kind]
    if shared.unseen is not None and any(offset in each for each in shared.unseen):
        return "" if offset in shared.unseen[0] else _WORDS[HELD]
    specials = shared.window.specials
    if not specials or offset >= shared.window.end:
        return READY
    expires_at_ms = specials.expiry.at(offset)
    if expires_at_ms is not None and expires_at_ms <= now_ms:
        return ""
    return READY if any(specials.lanes(offset, offset)) else WAITING


def described(shared: SharedSubscription, record: Record, state: RecordState, word: str) -> dict[str, Any]:
    """A message as a page has it. What does not apply to it is left out."""
    found = {
        "offset": record.offset,
        "timestamp_ms": record.timestamp_ms,
        "key": record.key,
        "value": record.value,
        "headers": record.packed_headers,
        "state": word,
        "deliveries": state.deliveries,
    }
    if state.deliveries:
        found["first_delivery_ms"] = state.first_delivery_ms
    if state.kind == LEASED:
        found |= {"consumer": state.consumer, "lease_id": state.lease_id, "leased_ms": state.leased_ms}
    until_ms = state.until_ms
    if state.kind == DELAYED and until_ms == NEVER_MS:  # never delivered: the schedule knows when it comes
        until_ms = shared.window.specials.schedule.at(record.offset) or NEVER_MS
    if until_ms < NEVER_MS:
        found["until_ms"] = until_ms
    expires_at_ms = shared.window.specials.expiry.at(record.offset)
    if expires_at_ms is not None:
        found["expires_at_ms"] = expires_at_ms
    return found
