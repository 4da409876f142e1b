"""A thread pool for sync handlers.

The pools of asyncio, anyio and concurrent.futures are joined at exit, so a stuck handler would outlast the drain
timeout. Threads are reused because libraries keep database connections in thread-local storage.

Threads that wake together only compete for the GIL, at six context switches for each short call. So one wakes at a
time, and it wakes the next if calls are still waiting. The thread that takes the last call wakes the event loop.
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
        self._waiting: deque[tuple[Call, Callable[[], Any]]] = deque()
        self._ended: deque[Call] = deque()
        """The calls whose end the event loop has yet to see."""
        self._wakeups: SimpleQueue[bool] = SimpleQueue()
        """False ends a thread."""
        self._is_waking_thread = False
        self._is_waking_loop = False
        self._threads = 0
        self._busy = 0

    def start(self, function: Callable[[], Any]) -> Call:
        if self._busy == self._threads:
            threading.Thread(target=self._work, name=f"{self._name}-{self._threads}", daemon=True).start()
            self._threads += 1
        self._busy += 1
        call = Call(is_in_thread=True)
        self._waiting.append((call, partial(contextvars.copy_context().run, function)))
        self._wake_thread()
        return call

    async def run(self, function: Callable[[], Any]) -> Any:
        return await self.start(function).result()

    def close(self) -> None:
        """End each thread once it is idle."""
        for _ in range(self._threads):
            self._wakeups.put(False)

    def _wake_thread(self) -> None:
        if not self._is_waking_thread:
            self._is_waking_thread = True
            self._wakeups.put(True)

    def _wake_loop(self) -> None:
        if self._ended and not self._is_waking_loop:
            self._is_waking_loop = True
            self._connection.loop.call_soon(self._end_calls)

    def _work(self) -> None:
        while self._wakeups.get():
            self._is_waking_thread = False  # first, so that no later call is missed
            while self._run_next():  # so that an idle thread refers to no call
                pass

    def _run_next(self) -> bool:
        try:
            call, function = self._waiting.popleft()
        except IndexError:
            self._wake_loop()
            return False
        if self._waiting:
            self._wake_thread()
        else:
            self._wake_loop()
        call.thread_id = threading.get_ident()
        try:
            call.value = function()
        except BaseException as error:  # raised again in the calling task
            call.error = error
        self._ended.append(call)
        del call, function  # the exception's traceback has this frame, which may still run when it is freed
        return True

    def _end_calls(self) -> None:
        self._is_waking_loop = False  # first, so that no later call is missed
        while self._ended:
            call = self._ended.popleft()
            self._busy -= 1
            if call.on_end is None:
                call.end()
            else:  # it needs a task
                self._connection.timers.call_threadsafe(call.end)
