"""The background thread that runs a blocking client's event loop, and the calls into it."""

from __future__ import annotations

import asyncio
import inspect
import sys
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from typing import Any, Generic, TypeVar, overload
from weakref import WeakSet

from plait.client.connection import closed_error

INBOX_LINGER_S = 0.001
"""How long records and acks are collected before the event loop takes them, to save costly thread switches."""
INBOX_ITEMS_MAX = 10_000
"""The caller blocks when this many records or acks are queued for the event loop thread."""
JOIN_S = 5.0
"""Maximum wait for the stopped thread, which may be held up by a DNS lookup."""

T = TypeVar("T")


class Portal:
    """An asyncio event loop in a daemon thread. Calls raise Closed once it has stopped."""

    def __init__(self) -> None:
        self.closing = False
        """Set when the client begins to close. Inboxes then accept no more items."""
        self.inboxes: WeakSet[Inbox[Any]] = WeakSet()
        self._loop = asyncio.new_event_loop()
        self._stopping = asyncio.Event()
        self._stopped = False
        self._calls: dict[Future[Any], None] = {}
        self._thread = threading.Thread(target=self._run, name="plait client", daemon=True)
        self._thread.start()

    @overload
    def call(self, function: Callable[..., Awaitable[T]], *args: Any) -> T: ...

    @overload
    def call(self, function: Callable[..., T], *args: Any) -> T: ...

    def call(self, function: Callable[..., Any], *args: Any) -> Any:
        """Run a sync or async function on the loop and return its result. Ctrl-C cancels it."""
        if threading.current_thread() is self._thread:
            raise RuntimeError("The blocking client cannot be called from its own callbacks, such as on_assigned.")
        future = self.submit(function, *args)
        try:
            return future.result()
        except CancelledError:
            raise closed_error() from None
        finally:
            future.cancel()
            del future  # its exception's traceback refers to this frame

    def submit(self, function: Callable[..., Any], *args: Any) -> Future[Any]:
        """Start a function on the loop without waiting."""
        coroutine = _invoke(function, args)
        try:
            future = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        except RuntimeError:
            coroutine.close()
            raise closed_error() from None
        self._calls[future] = None
        future.add_done_callback(self._calls.pop)
        if self._stopped:
            future.cancel()
        return future

    def stop_soon(self) -> None:
        self.closing = True
        with suppress(RuntimeError):  # already stopped
            self._loop.call_soon_threadsafe(self._stopping.set)

    def stop(self) -> None:
        """Cancel all calls and end the thread."""
        self.stop_soon()
        if threading.current_thread() is not self._thread:
            self._thread.join(JOIN_S)

    def _run(self) -> None:
        try:
            # Python 3.12 raises RuntimeError if the runner cleans up its thread pool during interpreter exit.
            with suppress(RuntimeError), asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                runner.run(self._stopping.wait())
        finally:
            self._stopped = True
            for future in list(self._calls):
                future.cancel()


async def _invoke(function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
    if (sniffio := sys.modules.get("sniffio")) is not None:  # the caller's context may name trio
        sniffio.current_async_library_cvar.set("asyncio")
    result = function(*args)
    return await result if inspect.iscoroutine(result) else result


class Inbox(Generic[T]):
    """A FIFO queue that passes items in batches from application threads to the event loop."""

    def __init__(self, portal: Portal, deliver: Callable[[T], Awaitable[None]]) -> None:
        self._portal = portal
        self._deliver = deliver
        self._items: deque[T] = deque()
        self._scheduled = False
        self._error: BaseException | None = None
        self._lock = asyncio.Lock()  # one drain at a time preserves order

    def put(self, item: T) -> None:
        """Enqueue an item, blocking at INBOX_ITEMS_MAX. Raises Closed, or the error of an earlier item."""
        if self._portal.closing:
            raise closed_error()
        failed = self._error is not None
        self._items.append(item)
        if not self._scheduled:
            self._scheduled = True
            self._portal.submit(self._gather)
        elif len(self._items) >= INBOX_ITEMS_MAX:
            self._portal.call(self.drain)
        if failed:
            self._raise_error()

    def wait(self) -> None:
        """Wait until all items are delivered. Raises the first error among them."""
        if self._items or self._lock.locked():
            self._portal.call(self.drain)
        self._raise_error()

    async def drain(self) -> None:
        async with self._lock:
            while self._items:
                try:
                    await self._deliver(self._items.popleft())
                except Exception as error:  # re-raised in the application thread
                    self._error = self._error or error

    async def _gather(self) -> None:
        self._portal.inboxes.add(self)
        await asyncio.sleep(INBOX_LINGER_S)
        self._scheduled = False  # reset first, so that later items schedule another drain
        await self.drain()

    def _raise_error(self) -> None:
        error, self._error = self._error, None
        if error is not None:
            raise error
