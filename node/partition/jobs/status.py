"""Derives a job's status from its partition's state. Does no I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from heapq import merge
from operator import attrgetter

from node.delivery.record_state import (
    DEAD_LETTER_PENDING,
    DELAYED,
    LEASED,
    NEVER_MS,
    UNDELIVERED,
    RecordState,
)
from node.state.jobs.ledger import Fact
from node.state.jobs.rows import Kind
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from node.structures.ranges import Range, RangeSet, normalize
from plait.wire.jobs import JobReport, JobStatus

ENDINGS: dict[Kind, tuple[JobStatus, str]] = {
    Kind.DONE: ("done", ""),
    Kind.REJECTED: ("failed", "A consumer rejected it."),
    Kind.EXHAUSTED: ("failed", "It reached its queue's max_deliveries."),
    Kind.OVERFLOWED: ("failed", "Its queue was full."),
    Kind.EXPIRED: ("expired", "Its TTL ended before it was done."),
    Kind.TOO_OLD: ("expired", "It reached its queue's max_age_ms."),
    Kind.CANCELLED: ("cancelled", "It was cancelled."),
    Kind.PURGED: ("cancelled", "Its queue was purged."),
    Kind.MOVED: ("cancelled", "A redrive moved it to another queue."),
    Kind.ABORTED: ("cancelled", "The transaction that published it was aborted."),
    Kind.DUPLICATE: ("cancelled", "It repeated a deduplication id."),
}
"""The status and the explanation of each way to end."""


def delivery_state(state: PartitionState, offset: int) -> RecordState | None:
    """Return None for a record that is settled, or was never stored."""
    window = state.shared[QUEUE_SUBSCRIPTION].window
    if offset >= window.end:
        return UNDELIVERED if offset < state.next_offset else None
    return window.states.get(offset)


def ending_of(state: PartitionState, offset: int, since_ms: int) -> Fact | None:
    """Return how a job ended, unless it is unfinished, forgotten, or ended before `since_ms`."""
    jobs = state.jobs
    if jobs is None or offset in jobs.unfinished or offset not in jobs.kept:
        return None
    ending = jobs.ledger.ending(offset)
    return ending if ending is not None and ending.at_ms >= since_ms else None


def notes_of(state: PartitionState, offset: int, kind: Kind) -> list[Fact]:
    """Return a job's failed attempts or its copies, oldest first, as far as their records are kept."""
    jobs = state.jobs
    if jobs is None:
        return []
    notes = [note for note in jobs.ledger.notes(offset) if note.kind == kind and note.pointer in jobs.kept]
    return sorted(notes, key=attrgetter("pointer"))  # a link that outlives its generation moves to the newest


def copies_of(state: PartitionState, offset: int) -> list[int]:
    """Return the offsets of the copies that retries and redrives have made of a job, newest first."""
    return [note.pointer for note in reversed(notes_of(state, offset, Kind.CONTINUED))]


def unfinished_within(state: PartitionState, ranges: Sequence[Range]) -> list[Range]:
    """Return the offsets of the unfinished jobs in `ranges`, and those of their unfinished copies."""
    jobs = state.jobs
    if jobs is None:
        return []
    wanted = RangeSet(normalize(ranges))
    found = [part for first, last in wanted for part in jobs.unfinished.within(first, last)]
    for offset in jobs.ledger.continued(min(ranges)[0], max(last for _, last in ranges)) if ranges else ():
        if offset in wanted:
            found += [(copy, copy) for copy in copies_of(state, offset) if copy in jobs.unfinished]
    return found


def is_forgotten_dead_letter(state: PartitionState, offset: int, record: RecordState) -> bool:
    """For a job without an ending, return whether it has had one, and only waits for the dead-letter queue."""
    return record.kind == DEAD_LETTER_PENDING and state.jobs is not None and offset not in state.jobs.unfinished


def unfinished_status(record: RecordState) -> JobStatus:
    if record.kind == LEASED or record.is_acked_in_transaction:
        return "running"
    if record.attempts:
        return "retrying"
    return "scheduled" if record.kind == DELAYED else "waiting"


def describe_unfinished(state: PartitionState, report: JobReport, record: RecordState) -> None:
    shared = state.shared[QUEUE_SUBSCRIPTION]
    offset = report.latest_offset
    report.status = unfinished_status(record)
    report.attempts = record.attempts
    report.is_cancelling = shared.cancelling is not None and offset in shared.cancelling
    report.is_moving = record.kind == DEAD_LETTER_PENDING
    if state.jobs is not None:
        report.progress = state.jobs.progress_of(shared.window, offset)
        report.awaits_batch = offset in state.jobs.held
    if record.kind == LEASED:
        report.started_ms = record.leased_ms
    elif record.kind == DELAYED and not report.awaits_batch:
        is_retry = record.until_ms < NEVER_MS
        report.due_ms = record.until_ms if is_retry else shared.window.attributes.schedule.at(offset) or 0


def describe_ended(report: JobReport, ending: Fact, record: RecordState | None) -> None:
    report.status, report.error = ENDINGS[ending.kind]
    report.attempts = ending.attempts
    report.ended_ms = ending.at_ms
    report.is_moving = record is not None


def offsets_with_status(state: PartitionState, offset: int, status: str) -> Iterator[Range]:
    """Yield the sorted offsets, from `offset` on, of the jobs that have a status, or of all if it is empty.

    The state must not change meanwhile.
    """
    if state.jobs is None:
        return iter(())
    kinds = [kind for kind, (found, _) in ENDINGS.items() if status in ("", found) and kind != Kind.DUPLICATE]
    if not status:
        unfinished = ((max(first, offset), last) for first, last in state.jobs.unfinished.ranges_from(offset))
        return merge(unfinished, state.jobs.ledger.ended(offset, kinds))
    return state.jobs.ledger.ended(offset, kinds) if kinds else _unfinished_with_status(state, offset, status)


def _unfinished_with_status(state: PartitionState, offset: int, status: str) -> Iterator[Range]:
    assert state.jobs is not None, "the caller has checked this"
    window = state.shared[QUEUE_SUBSCRIPTION].window
    for first, last, record in window.runs_from(offset):
        if unfinished_status(record) == status:
            yield from state.jobs.unfinished.within(max(first, offset), last)
    if status == "waiting":
        start = max(offset, window.end)
        yield from ((max(first, start), last) for first, last in state.jobs.unfinished.ranges_from(start))
