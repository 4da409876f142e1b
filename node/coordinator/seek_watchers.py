"""Readers of stream subscriptions that wait to hear that theirs was set to another place. Soft state of a leader.

wait(known) ──a SEEK is applied, or the time is over──> answered with what is so now
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from cluster.consumer_groups.deadlines import Deadlines
from plait.wire.errors import LimitReached, PlaitError
from replication.runtime.actor import Promise

SEEK_WAITS_MAX = 50_000
"""Readers that wait at one coordinator partition."""
SEEK_WAIT_MS_MAX = 60_000
"""Longest that one waits."""

Place = tuple[str, int]
"""(subscription, topic id)."""


class Position(NamedTuple):
    """Where a stream subscription is."""

    sought: int
    """When it was last set to another place, as a number that rises; 0: never. Readers are told another
    number then, see NEVER_SOUGHT in node/coordinator/offsets.py."""
    offsets: list[tuple[int, int]]
    """(partition, offset of the next record wanted); where it never committed is absent."""


class SeekWaits:
    """Of one coordinator partition."""

    def __init__(self, position: Callable[[str, int], Position]) -> None:
        self._position = position
        self._waiting: dict[int, tuple[Place, Promise[Position]]] = {}
        self._by_place: dict[Place, dict[int, None]] = {}  # no empty dict inside
        self._ends: Deadlines[int] = Deadlines()
        self._number = 0

    @property
    def next_ns(self) -> int | None:
        """When `due` may have something to do."""
        return self._ends.next_ns

    def ask(self, place: Place, known: int, until_ns: int, now_ns: int, promise: Promise[Position]) -> None:
        """Answer with the position: at once if it was sought since `known`, or the time is over."""
        found = self._position(*place)
        if found.sought != known or until_ns <= now_ns:
            promise.resolve(found)
        elif len(self._waiting) >= SEEK_WAITS_MAX:
            promise.reject(LimitReached(f"{SEEK_WAITS_MAX:,} readers wait here; nothing was done: ask later"))
        else:
            self._number += 1
            self._waiting[self._number] = place, promise
            self._by_place.setdefault(place, {})[self._number] = None
            self._ends.set(self._number, until_ns)
            promise.when_abandoned(partial(self._forget, self._number))

    def sought(self, place: Place) -> None:
        """A subscription is somewhere else now."""
        for number in list(self._by_place.get(place, ())):
            self._answer(number)

    def topic_deleted(self, topic_id: int) -> None:
        """Answer all readers of a topic, so that they resolve its name again."""
        for place in [place for place in self._by_place if place[1] == topic_id]:
            self.sought(place)

    def due(self, now_ns: int) -> None:
        """Answer those whose time is over."""
        for number in self._ends.due(now_ns):
            self._answer(number)

    def fail(self, error: PlaitError) -> None:
        """This node does not lead any more: everybody asks the next one."""
        waiting, self._waiting = self._waiting, {}
        self._by_place.clear()
        self._ends.clear()
        for _, promise in waiting.values():
            promise.reject(error)

    def _answer(self, number: int) -> None:
        place, promise = self._waiting[number]
        self._forget(number)
        promise.resolve(self._position(*place))

    def _forget(self, number: int) -> None:
        """It does not wait any more."""
        place, _ = self._waiting.pop(number, (None, None))
        if place is not None:
            self._ends.drop(number)
            numbers = self._by_place[place]
            del numbers[number]
            if not numbers:
                del self._by_place[place]
