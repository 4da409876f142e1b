"""`Job`: the handle to one call of a task."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Generic, Literal, TypeVar

import anyio

from plait.client.messages.values import decode_json
from plait.client.queues.jobs import JobInfo, await_job, change_job, get_job, info_of
from plait.client.runtime.durations import Duration, seconds
from plait.tasks.link import Connected, Link
from plait.wire.errors import NotFound
from plait.wire.headers.jobs import JobId
from plait.wire.jobs import JobReport, JobStatus

R_co = TypeVar("R_co", covariant=True)
RELAYED_WITHIN_S = 60.0
"""The age from which a job of the outbox that the broker does not know is no longer expected."""
RELAY_WAIT_S = 2.0
"""How long a lookup waits for a younger one."""
RELAY_POLL_S = 0.01


class JobFailed(Exception):
    """`Job.result` raises this for a job that has ended without a result. Its text has the job's error."""

    def __init__(self, info: JobInfo) -> None:
        super().__init__(info)
        self.info = info
        if info.status == "failed" and info.failures and info.failures[-1].traceback:
            self.add_note(f"In the worker:\n{info.failures[-1].traceback}")

    def __str__(self) -> str:
        return f"The job {self.info.id} of {self.info.task} has the status {self.info.status}: {self.info.error}"


class JobCancelled(JobFailed):
    """The job was cancelled, or its queue was purged."""


class JobExpired(JobFailed):
    """The job's TTL ended before it was done."""


ERRORS_BY_STATUS = {"cancelled": JobCancelled, "expired": JobExpired}


class Job(Generic[R_co]):
    """One call of a task. Get it from `Task.enqueue`, or by its `id` from `Task.job`.

    Each property and method asks the broker, and raises NotFound if the job is unknown or forgotten. The methods
    whose names begin with "a" are for async code.
    """

    __slots__ = ("_id", "_link", "_result_type", "_task")

    def __init__(self, link: Link, job_id: JobId, task: str | None, result_type: Any) -> None:
        """With a `task` of None, the job may be of any task."""
        self._link = link
        self._id = job_id
        self._task = task
        self._result_type = result_type

    @property
    def id(self) -> str:
        """Text that names this job in any process, and that cannot be guessed."""
        return str(self._id)

    @property
    def status(self) -> JobStatus:
        """One of "scheduled", "waiting", "running", "retrying", "done", "failed", "cancelled" and "expired"."""
        return self._link.call(self._get).status

    @property
    def progress(self) -> Any:
        """What the running attempt has last passed to `report_progress`, or None."""
        return self._link.call(self._get).progress

    def info(self) -> JobInfo:
        """Return the status, the attempts, the errors and the progress, all of one moment."""
        return self._link.call(partial(self._get, with_details=True))

    async def ainfo(self) -> JobInfo:
        return await self._link.acall(partial(self._get, with_details=True))

    def result(self, timeout_s: Duration | None = None) -> R_co:
        """Wait for the job to end, and return what the task has returned.

        Raises JobFailed, or its subclass JobCancelled or JobExpired. Raises TimedOut after `timeout_s` seconds,
        which does not affect the job, and ValueError if the result does not fit the task's annotation.
        """
        if self._link.worker_thread == threading.get_ident():
            raise RuntimeError("result() would block this worker's event loop. Use `await job.aresult()`.")
        return self._result_of(self._link.call(partial(self._await_end, timeout_s)))

    async def aresult(self, timeout_s: Duration | None = None) -> R_co:
        return self._result_of(await self._link.acall(partial(self._await_end, timeout_s)))

    def cancel(self) -> JobInfo:
        """End the job unless it has ended, and return its state after that.

        A job that is not running never runs. A running one is stopped as at a time limit, and is not retried.
        """
        return self._link.call(partial(self._change, "cancel"))

    async def acancel(self) -> JobInfo:
        return await self._link.acall(partial(self._change, "cancel"))

    def retry(self) -> JobInfo:
        """Run a failed, cancelled or expired job again, or a scheduled or retrying one now. Return its state.

        The job keeps its id. One with any other status stays as it is.
        """
        return self._link.call(partial(self._change, "retry"))

    async def aretry(self) -> JobInfo:
        return await self._link.acall(partial(self._change, "retry"))

    async def _get(self, connected: Connected, *, with_details: bool = False) -> JobInfo:
        get = partial(get_job, connected.client._connection, self._id, with_details=with_details)
        return info_of(self._id.queue, self._checked(await self._once_relayed(get, RELAY_WAIT_S)))

    async def _await_end(self, timeout_s: Duration | None, connected: Connected) -> JobReport:
        connection = connected.client._connection
        if not self._id.is_from_outbox or (timeout_s is not None and not seconds(timeout_s) >= 0):
            return self._checked(await await_job(connection, self._id, timeout_s))
        limit_s = math.inf if timeout_s is None else seconds(timeout_s)
        deadline_s = anyio.current_time() + limit_s

        async def await_rest() -> JobReport:
            return await await_job(connection, self._id, max(0, round(deadline_s - anyio.current_time(), 2)))

        return self._checked(await self._once_relayed(await_rest, limit_s))

    async def _once_relayed(self, get: Callable[[], Awaitable[JobReport]], limit_s: float) -> JobReport:
        """Give a new job up to `limit_s` seconds to leave the outbox."""
        if not self._id.is_from_outbox:
            return await get()
        age_s = time.time() - self._id.offset / 1e6
        deadline_s = anyio.current_time() + min(limit_s, RELAYED_WITHIN_S - max(0, age_s))
        delay_s = RELAY_POLL_S
        while True:
            try:
                return await get()
            except NotFound:
                left_s = deadline_s - anyio.current_time()
                if not left_s > 0:
                    raise NotFound(
                        f"There is no job {self._id}. It is still in the outbox, or its transaction was rolled "
                        "back, or it has been forgotten."
                    ) from None
            await anyio.sleep(min(delay_s, left_s))
            delay_s = min(1.5 * delay_s, RELAY_WAIT_S)

    async def _change(self, action: Literal["cancel", "retry"], connected: Connected) -> JobInfo:
        await self._get(connected)  # the id may be from a request, and name a job of another task
        return info_of(self._id.queue, await change_job(connected.client._connection, self._id, action))

    def _checked(self, report: JobReport) -> JobReport:
        if self._task not in (None, report.task):
            raise NotFound(f"There is no job {self._id} of the task {self._task}.")
        return report

    def _result_of(self, report: JobReport) -> R_co:
        if report.status != "done":
            raise ERRORS_BY_STATUS.get(report.status, JobFailed)(info_of(self._id.queue, report))
        try:
            result: R_co = decode_json(report.result or b"null", self._result_type)
        except ValueError as error:
            cause = error if report.result else "the consumer that acknowledged it has stored none"
            raise ValueError(f"The job {self._id} is done, but its result cannot be read: {cause}") from error
        return result

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Job) and other._id == self._id

    def __hash__(self) -> int:
        return hash(self._id)

    def __repr__(self) -> str:
        return f"Job({self.id!r})"
