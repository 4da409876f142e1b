"""What test_fetch.py shares with other tests."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import trio

T = TypeVar("T")


class NurseryTasks:
    """Tasks in the test's own nursery."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self.thread_queues: list[str] = []

    def spawn(self, name: str, run: Callable[..., Awaitable[Any]], *args: Any) -> None:
        self._nursery.start_soon(run, *args, name=name)

    async def offload(self, thread_queue: str, work: Callable[[], T]) -> T:
        self.thread_queues.append(thread_queue)
        return work()
