"""Translates between Plait's jobs and Django's task results."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from hashlib import blake2b
from typing import Any

from django.utils import timezone

from plait.client.messages.values import decode_json
from plait.client.queues.jobs import parse_id, time_of
from plait.django.framework import base
from plait.tasks.job import ERRORS_BY_STATUS, JobFailed
from plait.wire.errors import NotFound
from plait.wire.headers.jobs import JobId
from plait.wire.jobs import UNFINISHED, JobReport

QUEUE_CHARACTERS_MAX = 27
"""Django's ids have fewer than 64 characters, so a longer name of one of the backend's QUEUES is abbreviated."""

_STATUSES = {
    "running": "RUNNING",
    "done": "SUCCESSFUL",
    **dict.fromkeys(("failed", "cancelled", "expired"), "FAILED"),
}
"""All others are READY."""


def result_id(job: JobId, queues: Collection[str]) -> str:
    return str(job._replace(queue=_abbreviated(job.queue)) if job.queue in queues else job)


def job_id(text: str, queues: Collection[str]) -> JobId:
    """Raises NotFound unless `text` is the id of a job in one of `queues`, or in any queue if there are none."""
    job = parse_id(text)
    if not queues:
        return job
    for queue in queues:
        if job.queue in (queue, _abbreviated(queue)):
            return job._replace(queue=queue)
    raise NotFound(f"There is no job {text!r:.300} in the backend's queues.")


def _abbreviated(queue: str) -> str:
    return (
        queue if len(queue) <= QUEUE_CHARACTERS_MAX else f"~{blake2b(queue.encode(), digest_size=8).hexdigest()}"
    )


def fill_in(result: base.TaskResult[Any], report: JobReport) -> None:
    """Give the result of a call that has not started what the broker knows about its job."""
    update = partial(object.__setattr__, result)  # it is frozen
    update("status", base.TaskResultStatus(_STATUSES.get(report.status, "READY")))
    workers = {failure.number: failure.worker for failure in report.failures}
    if report.worker:
        workers[report.attempts] = report.worker
    # Django counts attempts by these ids. The broker has none for an attempt that runs, or that has crashed.
    result.worker_ids[:] = [workers.get(number, "") for number in range(1, report.attempts + 1)]
    result.errors[:] = [
        base.TaskError(exception_class_path=failure.error_type, traceback=failure.traceback)
        for failure in report.failures
    ]
    is_ended_by_broker = report.status not in (*UNFINISHED, "done") and (
        not report.failures or report.failures[-1].error != report.error
    )
    if is_ended_by_broker:
        kind = ERRORS_BY_STATUS.get(report.status, JobFailed)
        result.errors.append(base.TaskError(exception_class_path=f"plait.{kind.__name__}", traceback=report.error))
    starts_ms = [at_ms for at_ms in (*(each.started_ms for each in report.failures), report.started_ms) if at_ms]
    if starts_ms:
        update("started_at", _time(starts_ms[0]))
        update("last_attempted_at", _time(starts_ms[-1]))
    update("finished_at", _time(report.ended_ms))
    if report.result is not None:
        update("_return_value", decode_json(report.result))


def _time(time_ms: int) -> Any:
    """Return a time of the same kind as `timezone.now()`, which is naive without USE_TZ."""
    when = time_of(time_ms)
    return when if when is None or timezone.is_aware(timezone.now()) else timezone.make_naive(when)
