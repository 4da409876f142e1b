"""Waits for news in any of several partitions, for every read that blocks on a topic."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Self

import trio

from node.partition.reading.fetch import FetchHandler
from replication.runtime.promise import Promise


class Waiter:
    """One wait, as a context manager. Each partition has an `index`, which the caller chooses."""

    __slots__ = ("_news", "_polls", "_watched", "_woken")

    def __init__(self) -> None:
        self._news: set[int] = set()
        self._woken: Promise[None] = Promise()
        self._watched: list[tuple[FetchHandler, Callable[[], None]]] = []
        self._polls: list[Promise[Any]] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        for fetches, watcher in self._watched:
            del fetches.watchers[watcher]
        for poll in self._polls:
            poll.abandon()
        # Both refer to this waiter. Such a cycle would keep the request's records until the next collection.
        self._watched.clear()
        self._polls.clear()

    @property
    def has_news(self) -> bool:
        return self._woken.done

    def watch(self, fetches: FetchHandler, has_news: Callable[[], bool], index: int = 0) -> None:
        """Watch a local replica. `has_news` is asked now, and whenever it gets records or stops leading."""

        def watcher() -> None:
            if has_news():
                self._wake(index)

        watcher()
        fetches.watchers[watcher] = None
        self._watched.append((fetches, watcher))

    def poll(self, poll: Promise[Any], index: int = 0) -> None:
        """Take any end of a long poll for news. It is abandoned when the wait ends."""
        self._polls.append(poll)
        poll.then(lambda _: self._wake(index))

    async def wait(self, timeout_ms: float) -> list[int]:
        """Return the indexes of the partitions with news, in order. The list is empty after the timeout."""
        if not self._woken.done:
            with trio.move_on_after(timeout_ms / 1_000):
                await self._woken.wait()
        return sorted(self._news)

    def _wake(self, index: int) -> None:
        self._news.add(index)
        self._woken.resolve(None)
