"""The application's code around each call of a handler."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager, contextmanager
from functools import partial
from typing import Any

from plait.wire.errors import SettingInvalid
from plait.worker.attempt import Attempt
from plait.worker.django_connections import renewed_connections, uses_django
from plait.worker.handler import accepts, name_of

AsyncCall = Callable[[], Awaitable[Any]]


class Middleware:
    """Async middleware runs on the event loop, around the sync middleware, which runs where the handler does."""

    def __init__(self) -> None:
        self._async: list[Callable[[Attempt], AbstractAsyncContextManager[Any]]] = []
        self._sync: list[Callable[[Attempt], AbstractContextManager[Any]]] = []

    def add(self, function: Callable[..., Any]) -> None:
        """Raises SettingInvalid."""
        if inspect.isasyncgenfunction(function) and accepts(function, 1):
            self._async.append(asynccontextmanager(function))
        elif inspect.isgeneratorfunction(function) and accepts(function, 1):
            self._sync.append(contextmanager(function))
        else:
            raise SettingInvalid(
                f"Middleware {name_of(function)} must be a generator, without a further decorator, that takes the "
                "attempt and has one `yield`."
            )

    def around_execution(self, attempt: Attempt, call: AsyncCall) -> Awaitable[Any]:
        if self._async:
            call = partial(_await_unless_stopped, attempt, call)
        for manager in reversed(self._async):
            call = partial(_inside_async, manager(attempt), call)
        return call()

    def around_coroutine(self, attempt: Attempt, call: AsyncCall) -> Awaitable[Any]:
        call = partial(_await_unless_stopped, attempt, call)
        for manager in reversed(self._sync):
            call = partial(_await_inside, manager(attempt), call)
        return call()

    def around_function(self, attempt: Attempt, call: Callable[[], Any]) -> Any:
        call = partial(_unless_stopped, attempt, call)
        for manager in reversed(self._sync):
            call = partial(_inside, manager(attempt), call)
        return _inside(renewed_connections(), call) if uses_django() else call()


# A handler that returns because it was told to stop has not succeeded, so middleware must not commit its work.


def _unless_stopped(attempt: Attempt, call: Callable[[], Any]) -> Any:
    result = call()
    attempt._check_not_stopped()
    return result


async def _await_unless_stopped(attempt: Attempt, call: AsyncCall) -> Any:
    attempt._check_not_stopped()  # middleware may have swallowed the cancellation
    result = await call()
    attempt._check_not_stopped()
    return result


# These raise an exception again if the middleware has suppressed it, which would acknowledge a failed message.


def _inside(manager: AbstractContextManager[Any], call: Callable[[], Any]) -> Any:
    with manager:
        try:
            return call()
        except BaseException as error:
            failure = error
            raise
    raise failure


async def _await_inside(manager: AbstractContextManager[Any], call: AsyncCall) -> Any:
    with manager:
        try:
            return await call()
        except BaseException as error:
            failure = error
            raise
    raise failure


async def _inside_async(manager: AbstractAsyncContextManager[Any], call: AsyncCall) -> Any:
    async with manager:
        try:
            return await call()
        except BaseException as error:
            failure = error
            raise
    raise failure
