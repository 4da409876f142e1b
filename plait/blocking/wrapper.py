"""The base classes and method builders that turn async SDK objects into blocking ones."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial, update_wrapper
from types import TracebackType
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar

from plait.blocking.portal import Portal
from plait.blocking.session import Session
from plait.wire.errors import Closed

F = TypeVar("F", bound=Callable[..., Any])
B = TypeVar("B", bound="Wrapped[Any]")
P = ParamSpec("P")
T = TypeVar("T")
I = TypeVar("I")  # noqa: E741 - the type of the inner object


class Wrapped(Generic[I]):
    """Holds an async object and the portal that calls into its event loop.

    In a forked child, `reopen` replaces the object with an equivalent one on the child's own connection.
    """

    _survives_fork = True
    """False for objects with state on the broker that belongs to the parent, such as leases."""

    def __init__(self, session: Session, inner: I, reopen: Callable[[], I]) -> None:
        self._session = session
        self._reopen = reopen
        self._bind(inner)

    def _bind(self, inner: I) -> None:
        self._object = inner
        self._own_portal = self._session.current().portal
        self._prepare()
        self._pid = os.getpid()

    def _prepare(self) -> None:
        """Subclass hook that creates the state which belongs to one process."""

    @property
    def _inherited(self) -> bool:
        return self._pid != os.getpid()

    @property
    def _inner(self) -> I:
        if self._pid != os.getpid():
            if not self._survives_fork:
                raise Closed(
                    f"This {type(self).__name__} belongs to the parent process; nothing was done. Create a new "
                    "one after the fork."
                )
            self._session.current()  # outside the lock, so that waiting threads share a failure
            with self._session.lock:
                if self._inherited:
                    self._bind(self._reopen())
        return self._object

    @property
    def _portal(self) -> Portal:
        _ = self._inner
        return self._own_portal

    def __repr__(self) -> str:
        return f"blocking {self._object!r}"


class ContextWrapper(Wrapped[I]):
    """A blocking wrapper of an async context manager."""

    _survives_fork = False

    def __enter__(self) -> Self:
        self._portal.call(self._inner.__aenter__)  # type: ignore[attr-defined]  # I is a context manager
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._end(self._object.__aexit__, kind, error, traceback)  # type: ignore[attr-defined]  # as above

    def _end(self, close: Callable[..., Awaitable[None]], *args: Any) -> None:
        """Close the inner object, unless it belongs to the parent process or was closed with the client."""
        if not self._inherited:
            with suppress(Closed):
                self._portal.call(close, *args)


def call(method: Callable[Concatenate[Any, P], Awaitable[T]]) -> Callable[Concatenate[Any, P], T]:
    """Make a blocking version of an async method. It is looked up by name, so subclass overrides apply."""

    def blocking(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        result: T = self._portal.call(partial(getattr(self._inner, method.__name__), *args, **kwargs))
        return result

    update_wrapper(blocking, method)
    return blocking


def make(method: Callable[Concatenate[Any, P], Any], wrapper: type[B]) -> Callable[Concatenate[Any, P], B]:
    """Wrap a sync or async method as a blocking method, and wrap its result in `wrapper`."""

    def blocking(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> B:
        def open_inner() -> Any:
            return self._portal.call(partial(method, self._inner, *args, **kwargs))

        return wrapper(self._session, open_inner(), open_inner)

    update_wrapper(blocking, method)
    return blocking


def copy_doc(method: Callable[..., Any]) -> Callable[[F], F]:
    def decorate(to: F) -> F:
        to.__doc__ = method.__doc__
        return to

    return decorate
