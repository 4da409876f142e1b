"""Reads jobs' records, results and errors from the log, and builds their reports.

The state may change during each read from disk, so a report takes all its facts at once, after the job's record
has been read.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from typing import NamedTuple

import trio
from msgspec import msgpack

from node.partition.jobs import status
from node.records.cache import RecordCache
from node.state.jobs.ledger import Fact
from node.state.jobs.rows import NO_POINTER, Kind
from node.state.machine import PartitionState
from node.structures.ranges import Range
from plait.wire.batch import Record, iterate_run
from plait.wire.errors import StorageDamaged
from plait.wire.headers.jobs import NONCE, OUTBOX_OFFSET_MIN, TASK, check_value, first_offset
from plait.wire.jobs import NOT_STARTED_MS, FailedAttempt, JobPage, JobReport, Outcome

FAILURES_MAX = 20
"""How many of a job's failed attempts a detailed report has."""
SCAN_JOBS_MAX = 2_000
"""Maximum jobs that one request for a list examines in a partition."""
STEP_JOBS = 50
"""How many of them it examines before it lets other tasks run."""

_decode_outcome = msgpack.Decoder(Outcome).decode


class Wanted(NamedTuple):
    result: bool = False
    details: bool = False


class JobRecord(NamedTuple):
    """A job's record, with what its headers say."""

    record: Record
    offset: int
    first_offset: int
    """That of the job's id, which differs in a copy."""
    task: str
    check: str


class JobReader:
    """Serves one request at a time."""

    def __init__(
        self, state: PartitionState, cache: RecordCache, partition: int, kept_since_ms: Callable[[], int]
    ) -> None:
        self._state = state
        self._cache = cache
        self._partition = partition
        self._kept_since_ms = kept_since_ms

    async def report(self, offset: int, check: str, wanted: Wanted) -> JobReport | None:
        """Return None if the job is unknown or forgotten. An empty `check` matches any job or message."""
        job = await self.find(offset, check)
        if job is None:
            return None
        ending = status.ending_of(self._state, job.offset, self._kept_since_ms())
        if ending is not None and ending.kind == Kind.DUPLICATE and ending.pointer != NO_POINTER:
            return await self.report(ending.pointer, "", wanted)  # the job that had the unique key
        return await self._describe(job, wanted)

    async def find(self, offset: int, check: str) -> JobRecord | None:
        """Return the newest record of the job whose id has `offset`, which may be a copy.

        Without `check`, the record at `offset` says which job is meant. The copies that name this offset may be
        those of other jobs, which came from another queue.
        """
        if not check:
            job = await self._read_job(offset)
            if job is None or status.delivery_state(self._state, offset) is not None:
                return job
            return await self.find(job.first_offset, job.check)
        candidates = [offset]
        if self._state.jobs is not None and offset not in self._state.jobs.unfinished:
            candidates = [*status.copies_of(self._state, offset), offset]
        elif status.delivery_state(self._state, offset) is not None:
            # After a restore, another job can be at the position in the id of a redriven one.
            candidates += status.copies_of(self._state, offset)
        for candidate in candidates:
            job = await self._read_job(candidate)
            if job is not None and check == job.check and not self._will_be_sent_again(job):
                return job
        return None

    def _will_be_sent_again(self, job: JobRecord) -> bool:
        """A job whose relay has aborted its transaction is still in the outbox."""
        if job.first_offset < OUTBOX_OFFSET_MIN:
            return False
        ending = status.ending_of(self._state, job.offset, since_ms=0)
        return ending is not None and ending.kind == Kind.ABORTED

    async def page(self, offset: int, limit: int, task: str, wanted_status: str) -> JobPage:
        ranges = status.offsets_with_status(self._state, offset, wanted_status)
        offsets = list(islice(_each(ranges), SCAN_JOBS_MAX + 1))
        del ranges
        reports: list[JobReport] = []
        for number, candidate in enumerate(offsets):
            if len(reports) == limit or number == SCAN_JOBS_MAX:
                return JobPage(reports, (self._partition, candidate))
            if number % STEP_JOBS == 0:
                await trio.lowlevel.checkpoint()
            job = await self._read_job(candidate, read_ahead=True)
            if job is None or task not in ("", job.task) or await self._has_newer_copy(job):
                continue
            if self._will_be_sent_again(job):
                continue
            report = await self._describe(job, Wanted())
            if report is not None and wanted_status in ("", report.status):
                reports.append(report)
        return JobPage(reports, None)

    async def _has_newer_copy(self, job: JobRecord) -> bool:
        offset = job.first_offset
        if not status.copies_of(self._state, offset):
            return False
        newest = await self.find(offset, job.check)
        return newest is not None and newest.offset != job.offset

    async def _describe(self, job: JobRecord, wanted: Wanted) -> JobReport | None:
        state = self._state
        offset = job.offset
        is_job = state.jobs is not None and offset in state.jobs.kept  # a job's dead letter has its headers too
        report = JobReport(
            partition=self._partition,
            offset=job.first_offset if is_job else offset,
            check=job.check,
            latest_offset=offset,
            task=job.task if is_job else "",
            status="waiting",
            attempts=0,
            enqueued_ms=job.record.timestamp_ms,
            arguments=job.record.value if wanted.details else None,
        )
        delivery = status.delivery_state(state, offset)
        ending = status.ending_of(state, offset, self._kept_since_ms())
        failures = status.notes_of(state, offset, Kind.ATTEMPT_FAILED)
        if ending is not None:
            status.describe_ended(report, ending, delivery)
        elif delivery is None or (job.task and status.is_forgotten_dead_letter(state, offset, delivery)):
            return None
        else:
            status.describe_unfinished(state, report, delivery)
        await self._add_failures(report, failures[-FAILURES_MAX if wanted.details else -1 :], ending)
        if ending is not None and ending.kind == Kind.DONE and ending.pointer != NO_POINTER:
            outcome = await self._outcome(ending.pointer)
            if outcome is None:
                return None
            report.worker = outcome.worker
            report.started_ms = outcome.started_ms
            report.result = outcome.result if wanted.result else None
        return report

    async def _add_failures(self, report: JobReport, failures: list[Fact], ending: Fact | None) -> None:
        for failure in failures:
            outcome = await self._outcome(failure.pointer)
            if outcome is not None:
                number = failure.attempts
                if outcome.started_ms == NOT_STARTED_MS:  # it reports on the attempt before, which has crashed
                    number -= 1
                    report.attempts = number
                report.failures.append(
                    FailedAttempt(
                        number,
                        failure.at_ms,
                        outcome.error,
                        outcome.error_type,
                        outcome.traceback,
                        outcome.worker,
                        max(0, outcome.started_ms),
                    )
                )
        if not report.failures:
            return
        last = report.failures[-1]
        has_ended_by_it = ending is not None and report.status == "failed" and last.ended_ms == ending.at_ms
        if has_ended_by_it or not report.error:
            report.error = last.error

    async def _outcome(self, offset: int) -> Outcome | None:
        record = await self._read(offset)
        return None if record is None else _decode_outcome(record.value or b"")

    async def _read_job(self, offset: int, *, read_ahead: bool = False) -> JobRecord | None:
        record = await self._read(offset, read_ahead=read_ahead)
        if record is None:
            return None
        headers = dict(record.headers)
        task = (headers.get(TASK) or b"").decode(errors="replace")
        check = check_value(record.value, headers.get(NONCE), record.timestamp_ms)
        return JobRecord(record, offset, first_offset(headers, self._partition, offset), task, check)

    async def _read(self, offset: int, *, read_ahead: bool = False) -> Record | None:
        """Return None for a record that has left the queue. Raises StorageDamaged."""
        while self._is_stored(offset):
            if (run := self._cache.run(offset, offset)) is not None:
                (record,) = iterate_run(run)
                return record
            try:
                await self._cache.load(offset, records=None if read_ahead else 1, inline=not read_ahead)
            except StorageDamaged:
                if self._is_stored(offset):
                    raise
        return None

    def _is_stored(self, offset: int) -> bool:
        jobs = self._state.jobs
        is_kept = jobs is not None and offset in jobs.kept
        return is_kept or status.delivery_state(self._state, offset) is not None


def _each(ranges: Iterator[Range]) -> Iterator[int]:
    for first, last in ranges:
        yield from range(first, last + 1)
