"""The connection that tasks use, which a program need not set up.

It is a blocking client's, whose event loop has a thread of its own. So all threads and event loops share it, and
a forked child gets its own.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Mapping
from contextvars import ContextVar
from functools import partial
from typing import Any, TypeVar

import anyio.to_thread

from plait.blocking.session import ProcessClient, Session
from plait.client.client import DEADLINE_S, Client, connect
from plait.client.queues.queue import Queue
from plait.wire.errors import SettingInvalid

T = TypeVar("T")
Operation = Callable[["Connected"], Awaitable[T]]
OpenQueue = Callable[[Client], Awaitable[Queue]]

_VARIABLES = tuple(f"PLAIT_{name}" for name in ("SERVER", "NAMESPACE", "USER", "PASSWORD", "TOKEN"))


class Connected:
    """A client and its open queues. Use it only on the client's event loop."""

    def __init__(self, client: Client, session: Session) -> None:
        self.client = client
        self.session = session  # the client closes when nothing refers to this
        self.queues: dict[str, Queue] = {}


class Link:
    def __init__(self, arguments: Mapping[str, Any] | None = None, *, is_usable: bool = True) -> None:
        self._is_usable = is_usable
        self.arguments: Mapping[str, Any] = arguments or {}
        """Those of `plait.connect`. A change takes effect with the next call."""
        self.worker_thread: int | None = None
        """The thread of the event loop on which a worker with this link is running."""
        self._configuration: object = None
        self._session: Session | None = None
        self._ready: tuple[ProcessClient, Connected] | None = None

    def call(self, operation: Operation[T]) -> T:
        process, connected = self._if_ready() or self._connect()
        return process.portal.call(operation, connected)

    async def acall(self, operation: Operation[T]) -> T:
        ready = self._if_ready()
        if ready is None:
            ready = await anyio.to_thread.run_sync(self._connect, abandon_on_cancel=True)
        process, connected = ready
        return await process.portal.acall(operation, connected)

    def close(self) -> None:
        """Disconnect once the calls in progress have ended. A later call connects again."""
        self._ready = None
        self._session = None

    def _wanted(self) -> object:
        """The variables are part of it, because they change between tests."""
        return self.arguments, tuple(map(os.environ.get, _VARIABLES))

    def _if_ready(self) -> tuple[ProcessClient, Connected] | None:
        ready = self._ready
        is_current = ready is not None and ready[0].pid == os.getpid() and self._configuration == self._wanted()
        return ready if is_current else None

    def _connect(self) -> tuple[ProcessClient, Connected]:
        if not self._is_usable:
            raise SettingInvalid(
                "A handler in the pool uses a task, but `connect`'s arguments cannot be pickled. Pass files for "
                "TLS, and a module-level function for a token."
            )
        wanted = self._wanted()
        session = self._session
        if session is None or self._configuration != wanted:
            timeout_s = self.arguments.get("deadline_s", DEADLINE_S)
            session = Session(partial(connect, **{"connect_timeout_s": timeout_s, **self.arguments}))
            self._ready = None
            self._session = session
            self._configuration = wanted
        process = session.current()
        ready = self._ready
        if ready is None or ready[0] is not process:
            ready = process, Connected(process.client, session)
            if session is self._session:
                self._ready = ready
        return ready


serving_link: ContextVar[Link | None] = ContextVar("serving_link", default=None)
"""Inside a worker's handlers and hooks, the link to that worker's broker."""
