"""A thread pool for sync handlers.

The pools of asyncio, anyio and concurrent.futures are joined at exit, so a stuck handler would outlast the drain
timeout. Threads are reused because libraries keep database connections in thread-local storage.
"""

from __future__ import annotations

import contextvars
import threading
from collections.abc import Callable
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any

import anyio

from plait.client.runtime.timers import Timers


class Threads:
    """Daemon threads, as many as the highest number of concurrent calls."""

    def __init__(self, name: str, timers: Timers) -> None:
        self._name = name
        self._timers = timers
        self._jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._threads = 0
        self._busy = 0

    async def run(self, function: Callable[[], Any]) -> Any:
        """Return the function's result or raise its exception. If cancelled, the function keeps running."""
        done, context = anyio.Event(), contextvars.copy_context()
        outcome: Future[Any] = Future()

        def job() -> None:
            try:
                outcome.set_result(context.run(function))
            except BaseException as error:  # raised again in the calling task
                outcome.set_exception(error)
            self._timers.call_threadsafe(done.set)

        if self._busy == self._threads:
            threading.Thread(target=self._work, name=f"{self._name}-{self._threads}", daemon=True).start()
            self._threads += 1
        self._busy += 1
        self._jobs.put(job)
        await done.wait()
        self._busy -= 1
        return outcome.result()

    def close(self) -> None:
        """End each thread once it is idle."""
        for _ in range(self._threads):
            self._jobs.put(None)

    def _work(self) -> None:
        for job in iter(self._jobs.get, None):
            job()
