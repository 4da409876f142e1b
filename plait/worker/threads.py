"""A thread pool for sync handlers.

The pools of asyncio, anyio and concurrent.futures are joined at exit, so a stuck handler would outlast the drain
timeout. Threads are reused because libraries keep database connections in thread-local storage.
"""

from __future__ import annotations

import contextvars
import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any

import anyio

from plait.client.runtime.timers import Timers


class ThreadCall:
    """A function that runs in a thread. It keeps running if the task that waits for it is cancelled."""

    __slots__ = ("_context", "_error", "_function", "_value", "ended", "on_end")

    def __init__(self, function: Callable[[], Any]) -> None:
        self.ended = anyio.Event()
        self.on_end: Callable[[], None] | None = None
        """Called on the event loop."""
        self._function: Callable[[], Any] | None = function
        self._context = contextvars.copy_context()
        self._value: Any = None
        self._error: BaseException | None = None

    async def result(self) -> Any:
        """Return the function's result or raise its exception."""
        await self.ended.wait()
        if self._error is None:
            return self._value
        try:
            raise self._error
        finally:
            self._error = None  # its traceback refers to this object

    def run(self) -> None:
        function, self._function = self._function, None
        assert function is not None, "a call runs once"
        try:
            self._value = self._context.run(function)
        except BaseException as error:  # raised again in the calling task
            self._error = error


class Threads:
    """Daemon threads, as many as the highest number of concurrent calls."""

    def __init__(self, name: str, timers: Timers) -> None:
        self._name = name
        self._timers = timers
        self._calls: SimpleQueue[ThreadCall | None] = SimpleQueue()
        self._threads = 0
        self._busy = 0

    def start(self, function: Callable[[], Any]) -> ThreadCall:
        if self._busy == self._threads:
            threading.Thread(target=self._work, name=f"{self._name}-{self._threads}", daemon=True).start()
            self._threads += 1
        self._busy += 1
        call = ThreadCall(function)
        self._calls.put(call)
        return call

    async def run(self, function: Callable[[], Any]) -> Any:
        return await self.start(function).result()

    def close(self) -> None:
        """End each thread once it is idle."""
        for _ in range(self._threads):
            self._calls.put(None)

    def _work(self) -> None:
        while self._run_next():  # so that an idle thread refers to no call
            pass

    def _run_next(self) -> bool:
        call = self._calls.get()
        if call is None:
            return False
        call.run()
        self._timers.call_threadsafe(lambda: self._end(call))
        return True

    def _end(self, call: ThreadCall) -> None:
        self._busy -= 1
        call.ended.set()
        if call.on_end is not None:
            call.on_end()
