"""`PlaitBackend`: enqueues Django tasks, and gets their results."""

from __future__ import annotations

from bisect import bisect_right
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any
from uuid import uuid4

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.utils import timezone
from django.utils.module_loading import autodiscover_modules

from plait.client.messages.delivery import DeliveryOptions
from plait.client.messages.values import JSON, decode_json
from plait.client.queues.jobs import get_job
from plait.django import results
from plait.django.framework import BaseTaskBackend, InvalidTask, TaskResultDoesNotExist, base, signals
from plait.django.messages import TaskCall, find_task
from plait.django.outbox.settings import database_of
from plait.outbox.database import of_django
from plait.outbox.writing import job_row, unsent_job
from plait.tasks.enqueue import Envelope, Target, enqueue
from plait.tasks.link import Connected, Link
from plait.wire.errors import FEATURE_LEVEL, NameInvalid, NotFound, PlaitError, WrongKind
from plait.wire.headers.jobs import JobId
from plait.wire.jobs import JobReport

BROKER_OPTIONS = ("ADDRESS", "NAMESPACE")
HANDLER_OPTIONS = ("CONCURRENCY", "MAX_ATTEMPTS", "BACKOFF_S", "BACKOFF_MAX_S", "TIMEOUT_S", "DECODE_GRACE_S")
OPTIONS = (*BROKER_OPTIONS, "DEADLINE_S", "OUTBOX", *HANDLER_OPTIONS)
PRIORITY_STEPS = (-49, -9, 0, 1, 2, 5, 10, 50, 100)
"""The lowest Django priority of each of Plait's priorities 1 to 9. The steps are finest near the default, 0."""


_links: dict[str, Link] = {}
"""By backend alias. Django creates a backend for each thread, and under ASGI for each request."""


class PlaitBackend(BaseTaskBackend):
    """Publishes each task to the Plait queue named by its `queue_name`, which keeps its result."""

    supports_defer = True
    supports_async_task = True
    supports_priority = True
    supports_get_result = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        for name in self.options:
            if name not in OPTIONS:
                raise ImproperlyConfigured(
                    f"Unknown option {name!r} in TASKS[{alias!r}]. The options are {', '.join(OPTIONS)}."
                )

    def arguments(self, *names: str) -> dict[str, Any]:
        """Return those of the named options that are set, as keyword arguments of the SDK."""
        return {name.lower(): self.options[name] for name in names if self.options.get(name) is not None}

    def enqueue(self, task: base.Task[..., Any], args: Any, kwargs: Any) -> base.TaskResult[Any]:
        """Return once the task is durable, or is in the outbox. Raises the errors of `plait.Queue.publish`."""
        self.validate_task(task)
        if find_task(task.module_path) is None:
            raise InvalidTask(f"A worker cannot find {task.module_path}. Decorate that function with @task.")
        call = TaskCall(
            uuid4().hex, task.module_path, args, kwargs, int(task.priority), task.run_after, timezone.now()
        )
        result = call.result(task)
        options = DeliveryOptions(content_type=JSON, priority=bisect_right(PRIORITY_STEPS, task.priority))
        if (when := task.run_after) is not None:
            options["deliver_at"] = when if timezone.is_aware(when) else timezone.make_aware(when)
        value = replace(call, args=result.args, kwargs=result.kwargs).encode().encode()
        job: JobId | None
        if (alias := database_of(self.options)) is not None:
            row, job = job_row(task.queue_name, value, Envelope.of(task.module_path, options))
            row.insert(of_django(connections[alias]))
        else:
            job = self._link().call(partial(_publish, task.queue_name, task.module_path, value, options))
        if job is not None:
            object.__setattr__(result, "id", results.result_id(job, self.queues))  # it is frozen
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> base.TaskResult[Any]:
        """Raises TaskResultDoesNotExist, also once the queue has forgotten the task's job."""
        try:
            job = results.job_id(result_id, self.queues)
            report = self._report_of(job)
            call: TaskCall = decode_json(report.arguments or b"", TaskCall)
        except (NotFound, WrongKind, NameInvalid, TypeError, ValueError) as error:
            raise TaskResultDoesNotExist(result_id) from error
        if find_task(call.task) is None:
            autodiscover_modules("tasks")  # as the worker does
        task = find_task(call.task)
        if task is None:
            raise InvalidTask(f"Import the module of {call.task} before asking for its result.")
        result = replace(call, id=results.result_id(job, self.queues)).result(self.task_of(call, task, job.queue))
        results.fill_in(result, report)
        return result

    def task_of(self, call: TaskCall, task: base.Task[..., Any], queue: str) -> base.Task[..., Any]:
        """Return a task with the options that it was enqueued with. Raises InvalidTask."""
        return task.using(priority=call.priority, queue_name=queue, run_after=call.run_after, backend=self.alias)

    def _report_of(self, job: JobId) -> JobReport:
        ask_broker = partial(self._link().call, partial(report_of, job))
        alias = database_of(self.options)
        if alias is None or not job.is_from_outbox:
            return ask_broker()
        with suppress(NotFound):
            return ask_broker()
        return unsent_job(job, of_django(connections[alias])) or ask_broker()  # it may just have been sent

    def _link(self) -> Link:
        link = _links.get(self.alias) or _links.setdefault(self.alias, Link())
        link.arguments = self.arguments(*BROKER_OPTIONS, "DEADLINE_S")  # they change between tests
        return link


async def _publish(
    queue: str, task: str, value: bytes, options: DeliveryOptions, connected: Connected
) -> JobId | None:
    """Return None if the cluster has yet to be upgraded. The task then runs, and has no result."""
    target = Target(queue, lambda client: client.queue(queue))
    try:
        (job,) = await enqueue(target, [(value, Envelope.of(task, options))], connected)
    except PlaitError as error:
        if error.reason != FEATURE_LEVEL:
            raise
        await (await connected.client.queue(queue)).publish(value, **options)
        return None
    return job.id


async def report_of(job: JobId, connected: Connected) -> JobReport:
    return await get_job(connected.client._connection, job, with_result=True, with_details=True)
