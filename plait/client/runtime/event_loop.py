"""The asyncio or trio event loop that a client runs on, and its cancellation."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable, Coroutine
from contextlib import suppress
from importlib import import_module
from typing import Any, Protocol

import anyio


def on_asyncio() -> bool:
    """Return whether the calling task runs on asyncio and not on trio."""
    return anyio.get_cancelled_exc_class() is asyncio.CancelledError


def declare_asyncio() -> None:
    """Tell anyio that the current context runs on asyncio, which it cannot detect outside a task."""
    if (sniffio := sys.modules.get("sniffio")) is not None:
        sniffio.current_async_library_cvar.set("asyncio")


class Event(Protocol):
    def is_set(self) -> bool: ...

    def set(self) -> None: ...

    async def wait(self) -> object: ...


def new_event() -> Event:
    """Return the running loop's own kind of event, which is cheaper than anyio's. Wait for it only while unset."""
    return asyncio.Event() if on_asyncio() else sys.modules["trio"].Event()


def start_asyncio_task(coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Start a task. From Python 3.12, it may run up to its first wait within this call, to save an iteration."""
    loop = asyncio.get_running_loop()
    if sys.version_info >= (3, 12) and loop.get_task_factory() is None:  # Sentry isolates tasks in its factory
        return asyncio.Task(coroutine, loop=loop, eager_start=True)
    return loop.create_task(coroutine)


class EventLoop:
    """The event loop on which this object was created."""

    def __init__(self) -> None:
        self._current: Callable[[], Any]
        self._call_soon: Callable[[Callable[[], None]], object]
        self.time: Callable[[], float]
        """The loop's clock: the same as `anyio.current_time`, but cheaper."""
        if on_asyncio():
            self.time = asyncio.get_running_loop().time
            self._current = asyncio.get_running_loop
            self._call_soon = asyncio.get_running_loop().call_soon_threadsafe
        else:
            self.time = import_module("trio").current_time
            self._current = import_module("trio.lowlevel").current_trio_token
            self._call_soon = self._current().run_sync_soon
        self._loop = self._current()
        self._pid = os.getpid()

    @property
    def inherited(self) -> bool:
        """Whether this process is a forked child of the one that runs the loop."""
        return self._pid != os.getpid()

    @property
    def is_current(self) -> bool:
        """Whether the caller runs on this loop."""
        try:
            return self._current() is self._loop and self._pid == os.getpid()
        except RuntimeError:
            return False

    @property
    def is_running(self) -> bool:
        """False for an asyncio loop that is stopped. A trio loop cannot end before its clients."""
        return not self.inherited and (
            not isinstance(self._loop, asyncio.AbstractEventLoop) or self._loop.is_running()
        )

    def call_soon(self, call: Callable[[], None]) -> None:
        """Schedule `call` from any thread or signal handler. Does nothing once the loop has ended."""
        if not self.inherited:
            with suppress(RuntimeError):
                self._call_soon(call)


def is_orderly(error: BaseException | None) -> bool:
    """Return whether a `with` block that ends with `error` flushes. Cancellation and Ctrl-C must not wait."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(is_orderly, error.exceptions))
    return error is None or isinstance(error, Exception | SystemExit)
