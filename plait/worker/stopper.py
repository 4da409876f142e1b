"""Stops one attempt at its time limit, or when its lease is lost."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any

import anyio
from anyio.abc import TaskGroup

from plait.client.runtime.event_loop import on_asyncio
from plait.worker.attempt import Attempt, StopReason

CLEANUP_S = 5.0
"""How long a cancelled asyncio handler may still await, for example to roll back. Then each await is cancelled."""


class Stopper:
    __slots__ = ("_asyncio_timeout", "_attempt", "_scope", "_timer", "began_s")

    def __init__(self, attempt: Attempt) -> None:
        self.began_s: float | None = None
        self._attempt = attempt
        self._scope = anyio.CancelScope()
        self._asyncio_timeout = asyncio.Timeout(None) if on_asyncio() else None
        self._timer: anyio.CancelScope | None = None

    async def run(self, call: Callable[[], Awaitable[Any]]) -> Any:
        """After `stop`, neither the result nor the exception means anything."""
        try:
            with self._scope:
                if self._asyncio_timeout is None:
                    return await call()
                async with self._asyncio_timeout:
                    return await call()
        finally:
            if self._timer is not None:
                self._timer.cancel()

    def begin(self, tasks: TaskGroup, timeout_s: float | None) -> None:
        self.began_s = time.monotonic()
        if timeout_s is not None:
            # Unlike a deadline, a task does not fail a handler that has blocked the event loop and then returned.
            self._timer = anyio.CancelScope()
            tasks.start_soon(self._stop_at, self._timer, anyio.current_time() + timeout_s)

    def stop(self, reason: StopReason) -> None:
        if self._attempt.should_stop:
            return
        self._attempt._stop(reason)
        if self._asyncio_timeout is None:
            self._scope.cancel()
        else:  # asyncio's libraries expect one cancellation, and leak connections if their cleanup gets another
            now_s = asyncio.get_running_loop().time()
            self._asyncio_timeout.reschedule(now_s)
            self._scope.deadline = now_s + CLEANUP_S

    async def _stop_at(self, timer: anyio.CancelScope, deadline_s: float) -> None:
        with timer:
            await anyio.sleep_until(deadline_s)
            if not timer.cancel_called:
                self.stop("time limit")
