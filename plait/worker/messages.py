"""The message objects that handlers get: one for the event loop, and a blocking one for threads."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, wait
from functools import partial
from typing import Any, NamedTuple, cast

from plait import blocking
from plait.client.messages.types import Leased
from plait.client.network.connection import Connection, closed_error
from plait.client.runtime.durations import Duration

CLOSED_POLL_S = 0.5
"""How often a thread that waits for the event loop checks whether the client has closed."""


class Refusal(NamedTuple):
    """A handler's call of `nack` or `reject`."""

    settle: Callable[[], Coroutine[Any, Any, None]]
    """Repeats the call, which has no effect if the first one ran."""
    error: str | None = None
    """The reason for a reject, or None for a nack."""


class HandlerMessage(Leased):
    """Records `nack` and `reject` when they are called, so that a forgotten `await` cannot end in an ack."""

    __slots__ = ("refusal", "was_aborted")

    def __init__(self, message: Leased) -> None:
        super().__init__(message._record, message.lease)
        self.refusal: Refusal | None = None
        self.was_aborted = False
        """Whether a transaction that was to acknowledge the message has aborted."""

    @property
    def is_unsettled(self) -> bool:
        return not self._settled

    def keep_after_abort(self) -> bool:
        """The worker settles it, so that the handler's backoff and error apply."""
        self._settled, self.was_aborted = False, True
        return True

    def nack(self, delay_s: Duration = 0, *, up_to: bool = False) -> Coroutine[Any, Any, None]:
        return self._refuse(partial(super().nack, delay_s, up_to=up_to))()

    def nack_soon(self, delay_s: Duration = 0, *, up_to: bool = False) -> None:
        self._refuse(partial(super().nack, delay_s, up_to=up_to))
        super().nack_soon(delay_s, up_to=up_to)

    def reject(self, *, error: str | None = None, up_to: bool = False) -> Coroutine[Any, Any, None]:
        return self._refuse(partial(super().reject, error=error, up_to=up_to), error or "rejected")()

    def reject_soon(self, *, error: str | None = None, up_to: bool = False) -> None:
        self._refuse(partial(super().reject, error=error, up_to=up_to), error or "rejected")
        super().reject_soon(error=error, up_to=up_to)

    def _refuse(
        self, settle: Callable[[], Coroutine[Any, Any, None]], error: str | None = None
    ) -> Callable[[], Coroutine[Any, Any, None]]:
        if not self._settled:
            self.refusal = Refusal(settle, error)
        return settle


def blocking_message(message: Leased, connection: Connection) -> blocking.Leased:
    """Return a view of `message` whose methods run on the worker's event loop and wait for the result."""
    return blocking.Leased(message, cast(blocking.Consumer, _LoopCalls(connection)))


class _LoopCalls:
    """Stands in for the consumer and the portal of a blocking message, on asyncio or trio."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    @property
    def _portal(self) -> _LoopCalls:
        return self

    def call(self, function: Callable[[], Any]) -> Any:
        connection = self._connection
        if connection.loop.is_current:
            raise RuntimeError(
                "The message of a sync handler blocks, so async code cannot use it. Use `async def`."
            )
        outcome: Future[Any] = Future()

        async def run() -> None:
            try:
                result = function()
                outcome.set_result(await result if inspect.isawaitable(result) else result)
            except Exception as error:  # raised again in the handler's thread
                outcome.set_exception(error)

        connection.timers.call_threadsafe(lambda: connection.spawn(run))
        while not wait([outcome], CLOSED_POLL_S).done:
            if connection.closed:
                raise closed_error()
        return outcome.result()

    _put = call
