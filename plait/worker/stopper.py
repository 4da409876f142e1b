"""Stops one attempt at its time limit, when its job is cancelled, or when its lease is lost.

Rule: work that has been completed is not repeated. So a thread or a commit, which cannot be interrupted,
is only asked to stop at first.
"""

from __future__ import annotations

import asyncio
import inspect
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

import anyio

from plait.client.runtime.event_loop import on_asyncio
from plait.worker.attempt import Attempt, StopReason
from plait.worker.calls import Call
from plait.worker.failures import is_interruption
from plait.worker.job_tasks import JobTasks
from plait.worker.run import Run

CLEANUP_S = 5.0
"""How long an attempt may still take to finish or to roll back. Then each of its awaits is cancelled."""
STUCK_S = 1.0
"""How much longer it gets to end before its message is retried."""


class Stopper:
    __slots__ = ("_asyncio_timeout", "_attempt", "_calls", "_message", "_scope", "_timer", "cancellation")

    def __init__(self, attempt: Attempt, run: Run) -> None:
        self.cancellation: BaseException | None = None
        """What ended the coroutine after `stop`. Its traceback shows where that was waiting."""
        self._attempt = attempt
        self._calls = run.calls
        self._message = run.message
        self._scope = anyio.CancelScope()
        self._asyncio_timeout: asyncio.Timeout | None = None
        self._timer: anyio.CancelScope | None = None

    async def run(self, function: Callable[[], Awaitable[Any]], tasks: JobTasks, timeout_s: float | None) -> Any:
        """If the attempt gets a `stop_reason`, neither the result nor the exception means anything."""
        if timeout_s is None:
            result = await self._run_stoppably(function)
            if self._scope.cancelled_caught:
                self._attempt._stop("cancelled")  # unless it has a reason, its thread has not ended in time
            return result
        call = Call(is_in_thread=False)  # in a task of its own, because a coroutine can shield itself
        self._calls.append(call)
        with anyio.CancelScope() as self._timer:
            tasks.start_soon(self._run_call, function, call, timeout_s)
            await call.ended.wait()
        if not call.ended.is_set():  # it may have blocked the event loop, and then returned
            self.stop("time limit")
            with anyio.move_on_after(CLEANUP_S):
                await call.ended.wait()
        if call.ended.is_set():
            return await call.result()
        self._attempt._stop(self._attempt._overdue or "time limit")
        self._scope.cancel()
        return None

    @contextmanager
    def off_the_clock(self) -> Iterator[None]:
        """Leave the block out of the time limit."""
        timer = self._timer
        if timer is None:
            yield
            return
        left_s = timer.deadline - anyio.current_time()
        timer.deadline = math.inf
        try:
            yield
        finally:
            timer.deadline = anyio.current_time() + left_s

    def stop(self, reason: StopReason) -> None:
        if self._attempt.stop_reason is not None:
            return
        if self._timer is not None:
            self._timer.cancel()
        if reason != "lease lost" and self._may_finish():
            self._attempt._mark_overdue(reason)
            if self._timer is None:
                self._scope.deadline = anyio.current_time() + CLEANUP_S
            return
        if self._attempt._overdue == "cancelled" and reason == "time limit":  # `run` was only woken by the cancel
            return
        self._attempt._stop(reason)
        if self._asyncio_timeout is None:
            self._scope.cancel()
        else:  # asyncio's libraries expect one cancellation, and leak connections if their cleanup gets another
            now_s = asyncio.get_running_loop().time()
            self._asyncio_timeout.reschedule(now_s)
            self._scope.deadline = now_s + CLEANUP_S

    def _may_finish(self) -> bool:
        """Return whether the handler cannot be interrupted, or has only just returned."""
        for call in self._calls:
            if call.is_in_thread and not (call.ended.is_set() and inspect.isawaitable(call.value)):
                return True
            if not call.is_in_thread and call.ended.is_set():
                return True
        return self._message.is_committing

    async def has_ended(self) -> bool:
        """Wait briefly for the threads and the task of a stopped attempt."""
        with anyio.move_on_after(STUCK_S):
            for call in self._calls:
                await call.ended.wait()
        return all(call.ended.is_set() for call in self._calls)

    async def _run_call(self, function: Callable[[], Awaitable[Any]], call: Call, timeout_s: float) -> None:
        assert self._timer is not None, "`run` sets it before it waits"
        self._timer.deadline = anyio.current_time() + timeout_s  # the wait for a busy event loop does not count
        try:
            call.value = await self._run_stoppably(function)
        except BaseException as error:  # raised again in the calling task
            call.error = error
            if is_interruption(error, is_on_event_loop=False):
                raise
        finally:
            call.end()

    async def _run_stoppably(self, function: Callable[[], Awaitable[Any]]) -> Any:
        if self._attempt.stop_reason is not None:
            return None
        with self._scope:
            if not on_asyncio():
                return await self._note_cancellation(function)
            try:
                async with asyncio.timeout(None) as self._asyncio_timeout:
                    return await self._note_cancellation(function)
            finally:
                self._asyncio_timeout = None

    async def _note_cancellation(self, function: Callable[[], Awaitable[Any]]) -> Any:
        try:
            return await function()
        except BaseException as error:
            if self._attempt.stop_reason is not None:
                self.cancellation = error
            raise
