"""The lifetime of a blocking client: connecting on first use, once in each process, and closing at exit."""

from __future__ import annotations

import atexit
import os
import sys
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn

import anyio

from plait.blocking.portal import Portal
from plait.client import client as source
from plait.client.network.connection import closed_error
from plait.client.runtime.event_loop import is_orderly
from plait.wire.errors import Closed, Unavailable

_open: dict[ProcessClient, None] = {}
"""The clients to close at exit. A forked child keeps those of its parent here, so that it never finalizes them."""


class ProcessClient:
    """The async client and its thread, which exist only in the process that created them."""

    def __init__(self, connect: source.connect) -> None:
        self.pid = os.getpid()
        self.portal = Portal()
        self._connect = connect
        try:
            self.client = self.portal.call(connect.__aenter__)
        except BaseException:
            self.portal.stop()
            raise
        _open[self] = None
        util = sys.modules.get("multiprocessing.util")
        if util is not None and sys.modules["multiprocessing"].parent_process() is not None:
            util.Finalize(None, _close_all, exitpriority=0)  # a multiprocessing child skips atexit

    def close(self, error: BaseException | None = None) -> None:
        """Flush and disconnect. `error` is the exception that ends a `with` block."""
        try:
            with suppress(Closed):  # by another thread
                self.portal.call(self._close, error)
        finally:
            self.portal.stop()

    def close_soon(self) -> None:
        """Close without waiting. Safe in a finalizer."""
        if self.pid == os.getpid() and not self.portal.closing:
            with suppress(Closed):
                self.portal.submit(self._close_and_stop)

    async def _close_and_stop(self) -> None:
        try:
            await self._close(None)
        finally:
            self.portal.stop_soon()

    async def _close(self, error: BaseException | None) -> None:
        self.portal.closing = True
        try:
            with anyio.move_on_after(source.CLOSE_S):
                for inbox in list(self.portal.inboxes) if is_orderly(error) else ():
                    await inbox.drain()
            await self._connect.__aexit__(None if error is None else type(error), error, None)
        finally:
            _open.pop(self, None)


class Session:
    """What a blocking client and all its objects share. The client closes when the last of them is dropped."""

    def __init__(self, connect: Callable[[], source.connect]) -> None:
        self.closed = False
        self._connect = connect
        self._clients: dict[int, ProcessClient] = {}
        self._locks: dict[int, threading.RLock] = {}
        self._failure: Unavailable | None = None

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            "A blocking client and its objects cannot be pickled. Pass a name or a value to the other process, "
            "and use a module-level client there."
        )

    @property
    def lock(self) -> threading.RLock:
        """This process's lock. An inherited one may be held by a thread that the fork did not copy."""
        return self._locks.setdefault(os.getpid(), threading.RLock())

    def current(self) -> ProcessClient:
        """Return this process's client, connecting if needed. Raises Closed or the errors of `plait.connect`."""
        earlier = self._failure
        with self.lock:
            client = self._clients.get(os.getpid())
            if client is None and not self.closed:
                if self._failure is not None and self._failure is not earlier:  # or the threads' timeouts add up
                    raise Unavailable(self._failure.message)
                try:
                    client = self._clients[os.getpid()] = ProcessClient(self._connect())
                except Unavailable as error:
                    self._failure = Unavailable(error.message)  # without the traceback, which refers to self
                    raise
                weakref.finalize(self, client.close_soon).atexit = False
            if client is None or self.closed:
                self.close()  # another thread may have closed the session while this one connected
                raise closed_error()
            return client

    def close(self, error: BaseException | None = None) -> None:
        self.closed = True
        if (client := self._clients.get(os.getpid())) is not None:
            client.close(error)


@atexit.register
def _close_all() -> None:
    own = [client for client in list(_open) if client.pid == os.getpid()]
    for client in own:
        client.close_soon()  # concurrently, so that the time limits do not add up
    for client in own:
        client.close()
