"""Adapts a Redis Streams consumer group to the differential histories.

Redis has no requeue. As is usual with Redis, a returned message stays pending until another consumer claims it. A
consumer with credit claims the oldest of these before it reads new messages.
"""

from __future__ import annotations

from typing import Any

import redis

from tests.differential.histories import Holder, Seen

GROUP = "group"
NOBODY = "nobody"
"""The placeholder consumer that owns returned messages."""


class RedisGroup:
    """A stream with one consumer group."""

    name = "Redis"
    deliveries_max = 1_000_000
    in_order = False

    def __init__(self, client: redis.Redis, stream: str) -> None:
        self._client: Any = client  # its types leave open what a call returns
        self._stream = stream
        self._values: dict[str, str] = {}  # entry id -> value
        self._consumers: dict[str, int] = {}  # name -> prefetch
        self._named = 0
        self._client.xgroup_create(stream, GROUP, id="0", mkstream=True)

    def publish(self, value: str, *, priority: int = 0, delay_s: float = 0, expired: bool = False) -> None:
        assert (delay_s, expired) == (0, False), "Redis has none of it"
        self._values[self._client.xadd(self._stream, {"value": value})] = value

    def attach(self, prefetch: int, priority: int) -> None:
        assert not priority, "Redis has none of it"
        self._named += 1
        self._consumers[f"c{self._named}"] = prefetch

    def leave(self, holder: Holder) -> None:
        del self._consumers[self._find(holder)]

    def settle(self, value: str, how: str, up_to: bool) -> None:
        assert not up_to, "Redis has none of it"
        entry = self._entry(value)
        if how == "ack":
            assert self._client.xack(self._stream, GROUP, entry) == 1
        else:
            self._client.xclaim(self._stream, GROUP, NOBODY, 0, [entry], justid=True)

    def purge(self) -> None:
        raise NotImplementedError("Redis has none of it")

    def claim(self, value: str, claimer: Holder) -> None:
        self._client.xclaim(self._stream, GROUP, self._find(claimer), 0, [self._entry(value)])

    def look(self) -> Seen | None:
        for consumer, prefetch in self._consumers.items():
            while len(self._pending().get(consumer, [])) < prefetch and self._give(consumer):
                pass
        pending = self._pending()
        [group] = self._client.xinfo_groups(self._stream)
        left = sum(len(each) for name, each in pending.items() if name not in self._consumers)
        holders = tuple(Holder(0, tuple(pending.get(name, []))) for name in self._consumers)
        return Seen(holders, group["lag"] + left, 0)

    def dead_letters(self) -> list[tuple[str, str]]:
        return []

    def close(self) -> None:
        self._client.delete(self._stream)

    def _entry(self, value: str) -> str:
        return next(entry for entry, named in self._values.items() if named == value)

    def _find(self, holder: Holder) -> str:
        held = {name: {value for value, _ in each} for name, each in self._pending().items()}
        return next(name for name in self._consumers if held.get(name, set()) == holder.values)

    def _give(self, consumer: str) -> bool:
        """One message for a consumer that has room, if there is one."""
        for entry in self._client.xpending_range(self._stream, GROUP, "-", "+", 1_000):
            if entry["consumer"] not in self._consumers:
                self._client.xautoclaim(self._stream, GROUP, consumer, 0, entry["message_id"], count=1)
                return True
        return bool(self._client.xreadgroup(GROUP, consumer, {self._stream: ">"}, count=1))

    def _pending(self) -> dict[str, list[tuple[str, int]]]:
        """What each consumer has, by age: (value, deliveries)."""
        found: dict[str, list[tuple[str, int]]] = {}
        for entry in self._client.xpending_range(self._stream, GROUP, "-", "+", 1_000):
            each = self._values[entry["message_id"]], entry["times_delivered"]
            found.setdefault(entry["consumer"], []).append(each)
        return found
