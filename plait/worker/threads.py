"""A thread pool for sync handlers.

The pools of asyncio, anyio and concurrent.futures are joined at exit, so a stuck handler would outlast the drain
timeout. Threads are reused because libraries keep database connections in thread-local storage.
"""

from __future__ import annotations

import contextvars
import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from typing import Any

from plait.client.network.connection import Connection
from plait.worker.calls import Call


class Threads:
    """Daemon threads, as many as the highest number of concurrent calls."""

    def __init__(self, name: str, connection: Connection) -> None:
        self._name = name
        self._connection = connection
        self._calls: SimpleQueue[tuple[Call, Callable[[], Any]] | None] = SimpleQueue()
        self._ended: deque[Call] = deque()
        """The calls whose end the event loop has yet to see. They share a wake-up, which costs a system call."""
        self._is_waking = False
        self._threads = 0
        self._busy = 0

    def start(self, function: Callable[[], Any]) -> Call:
        if self._busy == self._threads:
            threading.Thread(target=self._work, name=f"{self._name}-{self._threads}", daemon=True).start()
            self._threads += 1
        self._busy += 1
        call = Call(is_in_thread=True)
        self._calls.put((call, partial(contextvars.copy_context().run, function)))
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
        work = self._calls.get()
        if work is None:
            return False
        call, function = work
        call.thread_id = threading.get_ident()
        try:
            call.value = function()
        except BaseException as error:  # raised again in the calling task
            call.error = error
        self._ended.append(call)
        if not self._is_waking:
            self._is_waking = True
            self._connection.loop.call_soon(self._end_calls)
        del call, function, work  # the exception's traceback has this frame, which may still run when it is freed
        return True

    def _end_calls(self) -> None:
        self._is_waking = False  # first, so that no later call is missed
        while self._ended:
            call = self._ended.popleft()
            self._busy -= 1
            if call.on_end is None:
                call.end()
            else:  # it needs a task
                self._connection.timers.call_threadsafe(call.end)
