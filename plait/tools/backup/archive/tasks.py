"""Concurrent work whose first error is raised by itself, not in an exception group."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from typing import TypeVar

import trio

from plait.common.exit_codes import leaf_exceptions
from plait.wire.errors import PlaitError

T = TypeVar("T")


@asynccontextmanager
async def open_tasks() -> AsyncIterator[trio.Nursery]:
    """Open a nursery that raises its first PlaitError or OSError directly. Other errors stay in their group."""
    try:
        async with trio.open_nursery() as nursery:
            yield nursery
    except BaseExceptionGroup as group:
        # An error can coincide with a timeout or a shutdown. Trio repeats that cancellation at the next await.
        causes = [error for error in leaf_exceptions(group) if not isinstance(error, trio.Cancelled)]
        if causes and all(isinstance(error, PlaitError | OSError) for error in causes):
            raise causes[0] from None
        raise


async def for_each(items: Iterable[T], work: Callable[[T], Awaitable[object]], concurrency: int) -> None:
    """Run `work` on every item, with up to `concurrency` tasks that share one iterator."""
    remaining = iter(items)

    async def worker() -> None:
        for item in remaining:
            await work(item)

    async with open_tasks() as nursery:
        for _ in range(concurrency):
            nursery.start_soon(worker)
