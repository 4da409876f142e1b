"""`PlaitBackend`: enqueues Django tasks."""

from __future__ import annotations

import os
from bisect import bisect_right
from dataclasses import replace
from typing import Any
from uuid import uuid4

from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone

from plait import blocking
from plait.client.client import DEADLINE_S
from plait.client.messages.delivery import DeliveryOptions
from plait.client.messages.values import JSON
from plait.django.framework import BaseTaskBackend, InvalidTask, base, signals
from plait.django.messages import TaskCall, find_task
from plait.wire.errors import NotFound

BROKER_OPTIONS = ("ADDRESS", "NAMESPACE")
HANDLER_OPTIONS = ("CONCURRENCY", "MAX_ATTEMPTS", "BACKOFF_S", "BACKOFF_MAX_S", "TIMEOUT_S", "DECODE_GRACE_S")
OPTIONS = (*BROKER_OPTIONS, "DEADLINE_S", *HANDLER_OPTIONS)
PRIORITY_STEPS = (-49, -9, 0, 1, 2, 5, 10, 50, 100)
"""The lowest Django priority of each of Plait's priorities 1 to 9. The steps are finest near the default, 0."""


class _Publisher:
    """A client and its open queues. The client closes when this is dropped, and reconnects after a fork."""

    def __init__(self, arguments: dict[str, Any], variables: dict[str, str]) -> None:
        self.configuration = arguments, variables
        self._client = blocking.connect(**arguments, connect_timeout_s=arguments.get("deadline_s", DEADLINE_S))
        self._queues: dict[str, blocking.Queue] = {}

    def publish(self, name: str, value: str, options: DeliveryOptions) -> None:
        if (queue := self._queues.get(name)) is not None:
            try:
                queue.publish(value, **options)
                return
            except NotFound:
                pass  # the queue was deleted
        queue = self._queues[name] = self._client.queue(name)
        queue.publish(value, **options)


_publishers: dict[str, _Publisher] = {}
"""By backend alias. Django creates a backend for each thread, and under ASGI for each request."""


class PlaitBackend(BaseTaskBackend):
    """Publishes each task to the Plait queue named by its `queue_name`. Results are not stored."""

    supports_defer = True
    supports_async_task = True
    supports_priority = True
    supports_get_result = False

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
        """Return once the task is durable. Raises the errors of `plait.Queue.publish`."""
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
        value = replace(call, args=result.args, kwargs=result.kwargs).encode()
        self._publisher().publish(task.queue_name, value, options)
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def _publisher(self) -> _Publisher:
        """Connect again if the options or the SDK's variables have changed, as they do between tests."""
        arguments = self.arguments(*BROKER_OPTIONS, "DEADLINE_S")
        variables = {name: os.environ.get(name, "") for name in os.environ if name.startswith("PLAIT_")}
        publisher = _publishers.get(self.alias)
        if publisher is None or publisher.configuration != (arguments, variables):
            publisher = _publishers[self.alias] = _Publisher(arguments, variables)
        return publisher
