"""Where an attempt runs: on the event loop, in a thread, or in a process of the pool.

An executor calls `Job.begin` just before the handler runs. If it is cancelled, it stops the handler where it can:
a coroutine is cancelled, and a process is killed. A thread goes on, as `Job.calls` shows.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import partial
from typing import Any

from plait import blocking
from plait.client.client import Client
from plait.worker.attempt import Attempt
from plait.worker.calls import Call
from plait.worker.django_connections import uses_django, with_own_connections
from plait.worker.handler import awaited, checked
from plait.worker.loop_portal import LoopPortal
from plait.worker.messages import HandlerMessage
from plait.worker.middleware import Middleware
from plait.worker.registry import AnyHandler
from plait.worker.threads import Threads


@dataclass(slots=True)
class Job:
    """An attempt, with what its executor needs. It provides the handler's `Inputs`."""

    attempt: Attempt
    leased: HandlerMessage
    async_client: Client
    portal: LoopPortal
    begin: Callable[[], None]
    off_the_clock: Callable[[], AbstractContextManager[None]]
    calls: list[Call]

    def message(self) -> HandlerMessage:
        return self.leased

    def client(self) -> Client:
        return self.async_client

    def blocking_message(self) -> blocking.Leased:
        return self.portal.blocking_message(self.leased)

    def blocking_client(self) -> blocking.Client:
        return self.portal.blocking_client


Executor = Callable[[Job], Awaitable[Any]]
"""Returns the handler's result, or raises its exception."""


async def run_here(handler: AnyHandler, middleware: Middleware, threads: Threads, job: Job) -> Any:
    """Run an async handler on the event loop, and a sync one in a thread."""
    call = handler.bind(job)
    job.begin()

    def in_thread(function: Callable[[], Any]) -> Awaitable[Any]:
        job.calls.append(threads.start(function))
        return job.calls[-1].result()

    if not handler.wraps_async:
        result = await in_thread(partial(middleware.around_function, job.attempt, lambda: checked(call())))
        if inspect.isawaitable(result):
            return checked(await _with_connections(partial(awaited, result)))
        return result

    async def run() -> Any:
        awaitable = call() if handler.is_async else await in_thread(call)  # a sync decorator may block
        return checked(await awaited(awaitable))

    return await _with_connections(partial(middleware.around_coroutine, job.attempt, run))


def _with_connections(call: Callable[[], Awaitable[Any]]) -> Awaitable[Any]:
    return with_own_connections(call) if uses_django() else call()
