"""`@handles`, which registers the handler of a request."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from gateways.native.session import Handler, Session
from plait.wire.native.declaration import Request

R = TypeVar("R", bound=Request)
HandlerOf = Callable[[Session, R, memoryview], None]

HANDLERS: dict[int, Handler] = {}
"""Handlers by request number. Import it from `table`, where it is complete."""


def handles(first: type[R], *others: type[Request]) -> Callable[[HandlerOf[R]], HandlerOf[R]]:
    """Register a function of the session, the request and its payload. Raises ValueError for a second handler."""
    kinds: list[type[Request]] = [first, *others]

    def register(handler: HandlerOf[R]) -> HandlerOf[R]:
        for kind in kinds:
            if HANDLERS.setdefault(kind.KIND, handler) is not handler:
                raise ValueError(f"{kind.__name__} already has a handler")
        return handler

    return register
