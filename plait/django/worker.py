"""Runs Django tasks on a `plait.Worker`."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Awaitable, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from inspect import isawaitable
from traceback import format_exception
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone
from django.utils.module_loading import autodiscover_modules

from plait.client.client import Client
from plait.client.messages.types import Received
from plait.django.backend import HANDLER_OPTIONS, PlaitBackend
from plait.django.framework import InvalidTask, base, normalize_json, signals, task_backends
from plait.django.messages import TaskCall, find_task
from plait.wire.errors import SettingInvalid
from plait.worker.app import Worker
from plait.worker.attempt import Attempt, NotUnderstood, Postpone, Reject
from plait.worker.django_connections import with_own_connections
from plait.worker.executors import awaited
from plait.worker.handler import checked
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

    for name in sorted(names):
        app.queue(name, **found.arguments(*HANDLER_OPTIONS) | options)(_handler(found, name))
    registrations = app._registry.registrations
    for source, registration in registrations.items():
        registrations[source] = replace(registration, task_name=_task_name)
    return app


def _task_name(message: Received) -> str | None:
    try:
        path: str = message.json(TaskCall).task
    except ValueError:
        return None
    return None if find_task(path) is None else path


def _handler(backend: PlaitBackend, queue: str) -> Any:
    def django_task(call: TaskCall, attempt: Attempt) -> None:
        task = find_task(call.task)
        if task is None:
            raise NotUnderstood(f"{call.task!r} is not a task in a module that this worker has imported.")
        try:
            task = task.using(
                priority=call.priority, queue_name=queue, run_after=call.run_after, backend=backend.alias
            )
        except InvalidTask as error:
            raise Reject(str(error)) from error
        result = call.result(task)
        # Django counts attempts by these ids, and the broker does not keep the earlier ones.
        result.worker_ids.extend([""] * (attempt.number - 1) + [f"{socket.gethostname()}:{os.getpid()}"])
        _run(type(backend), result, attempt)

    return django_task


def _run(sender: type[PlaitBackend], result: base.TaskResult[Any], attempt: Attempt) -> None:
    """Make one attempt. A failing signal receiver is logged, so that it cannot repeat a task that succeeded."""
    update = partial(object.__setattr__, result)  # it is frozen
    update("status", base.TaskResultStatus.RUNNING)
    update("started_at", timezone.now())
    update("last_attempted_at", result.started_at)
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
        checked(value)
    except Postpone:
        finish(base.TaskResultStatus.READY)
        raise
    except BaseException as error:
        path = f"{type(error).__module__}.{type(error).__qualname__}"
        result.errors.append(base.TaskError(exception_class_path=path, traceback="".join(format_exception(error))))
        finish(base.TaskResultStatus.FAILED)  # receivers read sys.exc_info()
        raise
    with suppress(TypeError, ValueError):  # only receivers see the value, which is no reason to run the task again
        update("_return_value", normalize_json(value))
    finish(base.TaskResultStatus.SUCCESSFUL)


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
