"""Tasks that wait for something with a key, such as a job or a name."""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import Generic, TypeVar

from replication.runtime.promise import Promise

K = TypeVar("K", bound=Hashable)


class KeyedWaits(Generic[K]):
    __slots__ = ("by_key",)

    def __init__(self) -> None:
        self.by_key: dict[K, dict[Promise[None], None]] = {}
        """Ordered sets, none of which is empty."""

    async def wait(self, key: K) -> None:
        wakeup: Promise[None] = Promise()
        wakeups = self.by_key.setdefault(key, {})
        wakeups[wakeup] = None
        try:
            await wakeup.wait()
        finally:
            del wakeups[wakeup]
            if not wakeups:
                del self.by_key[key]

    def wake(self, keys: Iterable[K]) -> None:
        for key in keys:
            for wakeup in self.by_key.get(key, ()):
                wakeup.resolve(None)
