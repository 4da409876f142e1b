"""Renews Django's database connections around a job or hook, as Django does around a request.

It applies to any worker whose application has set Django up. Otherwise Django is not imported.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

import anyio

from plait.client.runtime.event_loop import on_asyncio

CLOSE_S = 1.0
"""How long a cancelled job waits for its ORM thread, which may be inside a query."""


def uses_django() -> bool:
    registry = sys.modules.get("django.apps.registry")
    return registry is not None and bool(registry.apps.ready)


@contextmanager
def renewed_connections() -> Iterator[None]:
    """For code in a thread or process of the worker."""
    from django.db import close_old_connections, reset_queries

    reset_queries()
    close_old_connections()
    try:
        yield
    finally:
        close_old_connections()


async def with_own_connections(call: Callable[[], Awaitable[Any]]) -> Any:
    """Give a coroutine's ORM calls a thread of their own, as an ASGI request has, and close its connections."""
    if not on_asyncio():  # Django's async ORM needs asyncio
        return await call()
    from asgiref.sync import ThreadSensitiveContext, sync_to_async
    from django.db import connections

    async with ThreadSensitiveContext():
        try:
            return await call()
        finally:
            with anyio.move_on_after(CLOSE_S, shield=True):
                await sync_to_async(connections.close_all)()
