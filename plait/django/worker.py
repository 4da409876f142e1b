"""Runs Django tasks on a `plait.Worker`."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from inspect import isawaitable
from traceback import format_exception
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.utils import timezone
from django.utils.module_loading import autodiscover_modules

from plait.client.client import Client
from plait.client.messages.types import Received
from plait.client.queues.jobs import parse_id
from plait.django import results
from plait.django.backend import HANDLER_OPTIONS, PlaitBackend, report_of
from plait.django.framework import InvalidTask, base, normalize_json, signals, task_backends
from plait.django.messages import TaskCall, find_task
from plait.django.outbox.settings import broker_of_outbox, database_of
from plait.tasks.link import serving_link
from plait.wire.errors import PlaitError, SettingInvalid
from plait.worker.app import Worker
from plait.worker.attempt import Attempt, NotUnderstood, Postpone, Reject
from plait.worker.django_connections import with_own_connections
from plait.worker.handler import awaited, checked
from plait.worker.job_records import worker_name
from plait.worker.service import STOP_POLL_S


def create_worker(backend: str = "default", queues: Iterable[str] = (), **options: Any) -> Worker:
    """Import each installed app's `tasks` module, and return a worker for `queues`, by default all the backend's.

    `options` are those of `Worker.queue`, and override the backend's. Raises ImproperlyConfigured.
    """
    found = task_backends[backend]
    if not isinstance(found, PlaitBackend):
        raise ImproperlyConfigured(f"TASKS[{backend!r}] must use plait.django.backend.PlaitBackend.")
    names = set(queues) or found.queues
    if not names:
        raise ImproperlyConfigured(f"TASKS[{backend!r}] lists no QUEUES, so name the queues to consume.")
    if found.queues and (unknown := names - found.queues):
        raise ImproperlyConfigured(f"Queue {min(unknown)!r} is not among the QUEUES of TASKS[{backend!r}].")
    autodiscover_modules("tasks")
    app = Worker()
    if (namespace := found.options.get("NAMESPACE")) is not None:

        @app.on_startup
        async def check_namespace(client: Client) -> None:
            if client._connection.namespace != namespace:
                raise SettingInvalid(
                    f"TASKS[{backend!r}] enqueues in the namespace {namespace!r}, but this worker is connected to "
                    f"another. Pass --namespace {namespace!r}."
                )

    if (alias := database_of(found.options)) is not None:
        broker_of_outbox(alias)  # raises if another backend's tasks would be sent to this one's broker
        app.relay(connections[alias])
    for name in sorted(names):
        app.queue(name, **found.arguments(*HANDLER_OPTIONS) | options)(_handler(found, name))
    registrations = app._registry.registrations
    for source, registration in registrations.items():
        registrations[source] = replace(registration, task_name=_task_name, runs_jobs=True)
    return app


def _task_name(message: Received) -> str | None:
    try:
        path: str = message.json(TaskCall).task
    except ValueError:
        return None
    return None if find_task(path) is None else path


def _handler(backend: PlaitBackend, queue: str) -> Any:
    def django_task(call: TaskCall, attempt: Attempt) -> bytes:
        task = find_task(call.task)
        if task is None:
            raise NotUnderstood(f"{call.task!r} is not a task in a module that this worker has imported.")
        try:
            task = backend.task_of(call, task, queue)
        except InvalidTask as error:
            raise Reject(str(error)) from error
        if job_id := attempt.job_id:
            call = replace(call, id=results.result_id(parse_id(job_id), backend.queues))
        result = call.result(task)
        if job_id and attempt.number > 1:
            _add_earlier_attempts(result, job_id)
        # Django counts attempts by these ids.
        earlier_ids = [*result.worker_ids, *[""] * attempt.number][: attempt.number - 1]
        result.worker_ids[:] = [*earlier_ids, worker_name()]
        return _run(type(backend), result, attempt)

    return django_task


def _add_earlier_attempts(result: base.TaskResult[Any], job_id: str) -> None:
    link = serving_link.get()
    assert link is not None, "a worker runs this"
    with suppress(PlaitError):  # no reason to fail this attempt
        results.fill_in(result, link.call(partial(report_of, parse_id(job_id))))


def _run(sender: type[PlaitBackend], result: base.TaskResult[Any], attempt: Attempt) -> bytes:
    """Make one attempt, and return its result as JSON.

    A failing signal receiver is logged, so that it cannot repeat a task that succeeded.
    """
    update = partial(object.__setattr__, result)  # it is frozen
    update("status", base.TaskResultStatus.RUNNING)
    update("last_attempted_at", timezone.now())
    update("started_at", result.started_at or result.last_attempted_at)
    signals.task_started.send_robust(sender, task_result=result)

    def finish(status: Any) -> None:
        update("status", status)
        update("finished_at", timezone.now())
        signals.task_finished.send_robust(sender, task_result=result)

    context = [base.TaskContext(task_result=result)] if result.task.takes_context else []
    try:
        value = result.task.func(*context, *result.args, **result.kwargs)
        if isawaitable(value):  # also from an async function behind a sync decorator
            # Task.call would run it in a thread that is joined at exit, and so outlast the drain timeout.
            value = asyncio.run(_await_until_stopped(value, attempt))
        attempt._check_not_stopped()
        encoded = _set_return_value(result, checked(value))
    except Postpone:
        finish(base.TaskResultStatus.READY)
        raise
    except BaseException as error:
        path = f"{type(error).__module__}.{type(error).__qualname__}"
        result.errors.append(base.TaskError(exception_class_path=path, traceback="".join(format_exception(error))))
        finish(base.TaskResultStatus.FAILED)  # receivers read sys.exc_info()
        raise
    finish(base.TaskResultStatus.SUCCESSFUL)
    return encoded


def _set_return_value(result: base.TaskResult[Any], value: Any) -> bytes:
    """Return the value as JSON. Raises Reject if it has no such form, because a retry would repeat the work."""
    try:
        normalized = normalize_json(value)
        encoded = json.dumps(normalized, allow_nan=False, ensure_ascii=False).encode()
    except (TypeError, ValueError) as error:
        raise Reject(f"cannot store the result: {error}") from error
    object.__setattr__(result, "_return_value", normalized)
    return encoded


async def _await_until_stopped(awaitable: Awaitable[Any], attempt: Attempt) -> Any:
    task = asyncio.create_task(with_own_connections(partial(awaited, awaitable)))
    while not task.done() and not attempt.should_stop:
        await asyncio.wait([task], timeout=STOP_POLL_S)
    task.cancel()
    try:
        return await task
    except asyncio.CancelledError:
        attempt.raise_if_stopped()
        raise
