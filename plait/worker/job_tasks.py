"""A task group for a consumer's jobs. On asyncio, anyio's would cost a quarter of a short job's time.

Each job has its own task, because libraries keep sessions and connections by task or in its context.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any, Protocol

import anyio

from plait.client.runtime.event_loop import on_asyncio, start_asyncio_task


class JobTasks(Protocol):
    def start_soon(self, function: Callable[..., Any], /, *args: Any) -> object:
        """Start a task, which may run up to its first wait within this call."""


@asynccontextmanager
async def open_job_tasks() -> AsyncIterator[JobTasks]:
    """Like a task group: the block waits for its tasks, and a cancellation or an exception cancels all."""
    async with anyio.create_task_group() as group:
        if not on_asyncio():
            yield group
            return
        tasks = _AsyncioTasks()
        group.start_soon(tasks.raise_first_failure)
        try:
            yield tasks
            await tasks.wait_until_idle()
        finally:
            tasks.cancel()
            with anyio.CancelScope(shield=True):
                await tasks.wait_until_idle()
        group.cancel_scope.cancel()


class _AsyncioTasks:
    def __init__(self) -> None:
        self._running: dict[anyio.CancelScope, asyncio.Task[None] | None] = {}
        """It holds the tasks because asyncio refers to them only weakly."""
        self._is_cancelled = False
        self._is_idle = asyncio.Event()
        self._failure: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()

    def start_soon(self, function: Callable[..., Any], /, *args: Any) -> None:
        scope = anyio.CancelScope()
        if self._is_cancelled:
            scope.cancel()
        self._running[scope] = None
        task = start_asyncio_task(self._run(scope, function, args))
        if scope in self._running:
            self._running[scope] = task

    def cancel(self) -> None:
        self._is_cancelled = True
        for scope in self._running:
            scope.cancel()

    async def wait_until_idle(self) -> None:
        while self._running:
            self._is_idle.clear()
            await self._is_idle.wait()

    async def raise_first_failure(self) -> None:
        raise await self._failure

    async def _run(self, scope: anyio.CancelScope, function: Callable[..., Awaitable[None]], args: Any) -> None:
        try:
            with scope:
                await function(*args)
        except Exception as error:  # raised by the block
            if not self._failure.done():
                self._failure.set_result(error)
        finally:
            del self._running[scope]
            if not self._running:
                self._is_idle.set()
