"""The requests about a queue's jobs, and `JobInfo`, which describes one."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, Literal, Protocol

import anyio
from msgspec import json, msgpack

from plait.client.network.connection import Connection
from plait.client.queues.browse import Page
from plait.client.runtime.durations import Duration, seconds
from plait.wire.errors import FEATURE_LEVEL, BadRequest, NotFound, TimedOut, Unavailable
from plait.wire.headers.jobs import JobId
from plait.wire.jobs import UNFINISHED, FailedAttempt, JobPage, JobReport, JobStatus
from plait.wire.native.features import FEATURE_JOBS
from plait.wire.native.fields import I31_MAX
from plait.wire.native.requests.jobs import JOBS_MAX, ChangeJob, GetJob, ListJobs
from plait.wire.native.responses import Ok

POLL_S_MAX = 20.0
RESPONSE_S = 2.0
"""How long a lookup may take, so that even a timeout of 0 gets the result of a job that has ended."""
LATE_S = 0.2
"""How long after a wait's timeout the broker's answer may still arrive."""

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_LATEST_MS = (datetime.max.replace(tzinfo=UTC) - _EPOCH) // timedelta(milliseconds=1)
_decode_report = msgpack.Decoder(JobReport).decode


class Positioned(Protocol):
    """A message, or the receipt of its publish."""

    @property
    def partition(self) -> int: ...

    @property
    def offset(self) -> int: ...


@dataclass(frozen=True, slots=True)
class JobInfo:
    """A job at one moment."""

    id: str
    task: str
    """Empty for a plain message."""
    status: JobStatus
    attempts: int
    """How many attempts count toward `max_attempts`, including a running one."""
    error: str
    """The latest attempt's error, or why the broker has ended the job."""
    progress: Any
    """What the running attempt has last passed to `report_progress`, or None."""
    is_cancelling: bool
    """Whether the job has been cancelled, and is still running."""
    enqueued_at: datetime
    due_at: datetime | None
    """When a scheduled or retrying job will be delivered."""
    started_at: datetime | None
    """When the running or successful attempt began."""
    ended_at: datetime | None
    failures: Sequence[FailedAttempt]
    """Up to 20 failed attempts with their tracebacks, oldest first. In a list of jobs, only the last one."""

    @property
    def has_ended(self) -> bool:
        return self.status not in UNFINISHED


def info_of(queue: str, report: JobReport) -> JobInfo:
    return JobInfo(
        id=str(id_of(queue, report)),
        task=report.task,
        status=report.status,
        attempts=report.attempts,
        error=report.error,
        progress=_progress(report.progress),
        is_cancelling=report.is_cancelling,
        enqueued_at=time_of(report.enqueued_ms) or _EPOCH,
        due_at=time_of(report.due_ms),
        started_at=time_of(report.started_ms),
        ended_at=time_of(report.ended_ms),
        failures=report.failures,
    )


def id_of(queue: str, report: JobReport) -> JobId:
    return JobId(queue, report.partition, report.offset, report.check)


def time_of(time_ms: int) -> datetime | None:
    return _EPOCH + timedelta(milliseconds=min(time_ms, _LATEST_MS)) if time_ms > 0 else None


def _progress(report: str) -> Any:
    try:
        return json.decode(report) if report else None
    except (ValueError, RecursionError):  # from a client other than the worker
        return report


def parse_id(text: str, queue: str | None = None) -> JobId:
    """Raises NotFound for text that is not an id, or that names a job of another queue than `queue`."""
    if not isinstance(text, str):
        raise TypeError(f"A job's id is a string, got {type(text).__name__}.")
    job = JobId.parse(text)
    if job is None or queue not in (None, job.queue):
        where = "" if queue is None else f" in the queue {queue!r}"
        raise NotFound(f"There is no job {text!r:.300}{where}.")
    return job


def name_in(queue: str, job: str | Positioned) -> JobId:
    return parse_id(job, queue) if isinstance(job, str) else JobId(queue, job.partition, job.offset)


def record_bytes_max(connection: Connection) -> int:
    limit = None if connection.welcome is None else connection.welcome.limits.get("max_record_bytes")
    return limit if type(limit) is int else I31_MAX


async def require_jobs(connection: Connection) -> None:
    await connection.wait_until_up(connection.deadline_s)
    if not connection.supports(FEATURE_JOBS):
        raise Unavailable("This broker has no jobs; nothing was done. Upgrade it.", reason=FEATURE_LEVEL)


async def get_job(
    connection: Connection, job: JobId, *, wait_s: float = 0, with_result: bool = False, with_details: bool = False
) -> JobReport:
    await require_jobs(connection)

    async def ask(wait_s: float) -> JobReport:
        request = partial(GetJob, *job, round(wait_s * 1000), with_result, with_details)
        return _decode_report((await connection.request(request, Ok, response_s=wait_s + RESPONSE_S)).payload)

    lookups = connection.job_lookups
    if not wait_s or lookups.is_busy:
        began_s = anyio.current_time()
        async with lookups.turns:
            report = await ask(0)
        wait_s -= anyio.current_time() - began_s
        if wait_s <= 0 or report.status not in UNFINISHED:
            return report
    lookups.waiting += 1
    try:
        return await ask(wait_s)
    finally:
        lookups.waiting -= 1


async def await_job(connection: Connection, job: JobId, timeout_s: Duration | None) -> JobReport:
    """Return the report and the result of a job once it has ended. Raises TimedOut or NotFound."""
    limit_s = math.inf if timeout_s is None else seconds(timeout_s)
    if not limit_s >= 0:
        raise BadRequest(f"timeout_s must be at least 0 or None, got {timeout_s!r}.")
    deadline_s = anyio.current_time() + limit_s
    cause = "the broker has not answered"
    with anyio.move_on_after(max(limit_s + LATE_S, RESPONSE_S)):
        while True:
            left_s = max(0, deadline_s - anyio.current_time())
            wait_s = min(left_s, POLL_S_MAX, connection.deadline_s / 3)  # so that retries have time too
            report = await get_job(connection, job, wait_s=wait_s, with_result=True)
            if report.status not in UNFINISHED:
                return report
            cause = f"it is still {report.status}"
            if anyio.current_time() >= deadline_s:
                break
    raise TimedOut(f"The job {job} has no result after {limit_s:g} s: {cause}. It has not been cancelled.")


async def change_job(connection: Connection, job: JobId, action: Literal["cancel", "retry"]) -> JobReport:
    await require_jobs(connection)
    # A repeated retry would run a job again that has failed again in the meantime.
    response = await connection.request(lambda: ChangeJob(*job, action), Ok, idempotent=action == "cancel")
    return _decode_report(response.payload)


async def list_jobs(
    connection: Connection, queue: str, limit: int, task: str, status: str, after: str | None
) -> Page[JobInfo]:
    page = await list_reports(connection, queue, limit, task, status, after)
    return Page([info_of(queue, report) for report in page], page.after)


async def list_reports(
    connection: Connection, queue: str, limit: int, task: str, status: str, after: str | None
) -> Page[JobReport]:
    if type(limit) is not int or limit < 1:
        raise BadRequest(f"limit must be a positive integer, got {limit!r}.")
    await require_jobs(connection)
    start: tuple[int, int] | None = _read_cursor(after)
    found: list[JobReport] = []
    while start is not None and len(found) < limit:
        request = partial(ListJobs, queue, *start, min(limit - len(found), JOBS_MAX), task, status)
        page = msgpack.decode((await connection.request(request, Ok)).payload, type=JobPage)
        found += page.jobs
        start = page.after
    return Page(found, None if start is None else "{}:{}".format(*start))


def _read_cursor(after: str | None) -> tuple[int, int]:
    try:
        partition, offset = map(int, (after or "0:0").split(":"))
    except ValueError:
        raise BadRequest(f"`after` must be the cursor of an earlier page, got {after!r:.100}.") from None
    return partition, offset
