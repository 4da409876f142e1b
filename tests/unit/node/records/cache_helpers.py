"""What test_cache.py shares with other tests."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import trio

T = TypeVar("T")


class Threads:
    """Runs offloaded work inline and counts the calls."""

    def __init__(self) -> None:
        self.works = 0

    def spawn(self, name: str, run: Callable[..., Awaitable[Any]], *args: Any) -> None:
        raise AssertionError("nothing is spawned")

    async def offload(self, thread_queue: str, work: Callable[[], T]) -> T:
        self.works += 1
        await trio.lowlevel.checkpoint()
        return work()
