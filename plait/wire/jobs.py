"""What a worker stores about an attempt at a job, and what the broker reports about a job.

The native protocol carries these records as MessagePack, and the HTTP API as JSON.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, get_args

from msgspec import Struct

JobStatus = Literal["scheduled", "waiting", "running", "retrying", "done", "failed", "cancelled", "expired"]
STATUSES: tuple[JobStatus, ...] = get_args(JobStatus)
UNFINISHED: tuple[JobStatus, ...] = ("scheduled", "waiting", "running", "retrying")
Effect = Literal["none", "cancelled", "notified", "hastened", "requeued", "redriven"]
"""What a cancel or a retry has done."""


NOT_STARTED_MS = -1
"""The `started_ms` of a delivery at which the worker found no attempt left, and so did not run the job."""


class Outcome(Struct, array_like=True, omit_defaults=True, gc=False):
    """How one attempt ended. A queue's log stores it in this field order."""

    worker: str = ""
    started_ms: int = 0
    result: bytes | None = None
    """The task's return value, as JSON."""
    error_type: str = ""
    """The exception's class, with its module."""
    error: str = ""
    traceback: str = ""


@dataclass(frozen=True, slots=True)
class FailedAttempt:
    """Not a Struct, so that web frameworks can send a `JobInfo`."""

    number: int
    ended_ms: int
    error: str
    """Such as "ValueError: no such user"."""
    error_type: str = ""
    """The exception's class, with its module."""
    traceback: str = ""
    worker: str = ""
    started_ms: int = 0


class JobReport(Struct):
    """A job, or a message of a queue, at one moment. Times are Unix milliseconds, and 0 if there is none."""

    partition: int
    offset: int
    """With `partition` and `check`, this is the job's id."""
    check: str
    latest_offset: int
    """Where the job is now. That differs from `offset` after a retry by hand or a redrive."""
    task: str
    """Empty for a plain message."""
    status: JobStatus
    attempts: int
    enqueued_ms: int
    due_ms: int = 0
    """When a scheduled or retrying job will be delivered."""
    started_ms: int = 0
    """When the running or successful attempt began."""
    ended_ms: int = 0
    worker: str = ""
    """The one that has done the job."""
    error: str = ""
    """The latest attempt's error, or why the broker has ended the job."""
    progress: str = ""
    """The running attempt's latest report, as JSON."""
    is_cancelling: bool = False
    awaits_batch: bool = False
    is_moving: bool = False
    """Whether the job has ended, and its dead letter has yet to reach the dead-letter queue."""
    failures: list[FailedAttempt] = []
    """The latest failed attempts, oldest first. Without details, only the last one."""
    arguments: bytes | None = None
    """The message's value, if details were asked for."""
    result: bytes | None = None
    """As JSON, if it was asked for."""
    effect: Effect = "none"
    """In the answer to a cancel or a retry, what that request has done."""


class JobPage(Struct):
    jobs: list[JobReport]
    after: tuple[int, int] | None
    """The (partition, offset) at which the next page begins, or None on the last page."""
