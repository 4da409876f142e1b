"""Gives a handler in a thread the blocking SDK, on the worker's own connection and event loop."""

from __future__ import annotations

import contextvars
import inspect
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from typing import Any, cast
from weakref import WeakSet

from plait import blocking
from plait.blocking.portal import Inbox
from plait.blocking.session import Session
from plait.client.client import Client
from plait.client.messages.types import Leased
from plait.client.network.connection import closed_error
from plait.wire.errors import Closed

CLOSED_POLL_S = 0.5
"""How often a thread that waits for the event loop checks whether the client has closed."""


class LoopPortal:
    """Stands in for the blocking SDK's session, portal and consumer, on asyncio or trio."""

    def __init__(self, client: Client) -> None:
        self.inboxes: WeakSet[Inbox[Any]] = WeakSet()
        self.lock = threading.RLock()
        self._connection = client._connection
        self._pid = os.getpid()
        self.blocking_client = blocking.Client(cast(Session, self), client, lambda: client)

    def blocking_message(self, message: Leased) -> blocking.Leased:
        return blocking.Leased(message, cast(blocking.Consumer, self))

    # The session's and the consumer's interface

    def current(self) -> LoopPortal:
        if os.getpid() != self._pid:
            raise Closed("A worker's client belongs to its process. After a fork, use plait.blocking.connect.")
        return self

    def close(self) -> None:
        """Do nothing, because other handlers share the client."""

    @property
    def portal(self) -> LoopPortal:
        return self

    _portal = portal

    # The portal's interface

    @property
    def closing(self) -> bool:
        return self._connection.closed

    def call(self, function: Callable[..., Any], *args: Any) -> Any:
        if self._connection.loop.is_current:
            raise RuntimeError(
                "A sync handler's message and client block, so async code cannot use them. Use `async def`."
            )
        outcome = self.submit(function, *args)
        while not wait([outcome], CLOSED_POLL_S).done:
            if self._connection.closed:
                raise closed_error()
        return outcome.result()

    _put = call

    def submit(self, function: Callable[..., Any], *args: Any) -> Future[Any]:
        connection = self.current()._connection
        context = contextvars.copy_context()
        outcome: Future[Any] = Future()

        async def run() -> None:
            for variable, value in context.items():  # such as the current trace
                variable.set(value)
            try:
                result = function(*args)
                outcome.set_result(await result if inspect.iscoroutine(result) else result)
            except Exception as error:  # raised again in the handler's thread
                outcome.set_exception(error)

        connection.timers.call_threadsafe(lambda: connection.spawn(run))
        return outcome
