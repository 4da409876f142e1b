"""Long polls that notify stream readers of a seek. They exist only in the coordinator leader's memory.

A *subscription* is the name under which readers commit offsets.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from cluster.consumer_groups.deadlines import Deadlines
from plait.wire.errors import LimitReached, PlaitError
from replication.runtime.promise import Promise

SEEK_WAITS_MAX = 50_000
"""Maximum waiting readers per coordinator partition."""
SEEK_WAIT_MS_MAX = 60_000
"""Maximum duration of one long poll."""

SubscriptionKey = tuple[str, int]
"""(subscription, topic id)."""


class Position(NamedTuple):
    """A stream subscription's committed offsets, and a number that identifies its latest seek."""

    seek_epoch: int
    """Log index of the latest seek, or 0 if there was none."""
    offsets: list[tuple[int, int]]
    """Pairs of (partition, next offset to read), omitting partitions without a commit.

    A negative offset is a placeholder for a start position that has not been looked up yet.
    """


class SeekWatchers:
    """The readers that wait for a seek on one coordinator partition."""

    def __init__(self, position: Callable[[str, int], Position]) -> None:
        self._position = position  # looks up a position by subscription and topic id
        self._waiting: dict[int, tuple[SubscriptionKey, Promise[Position]]] = {}  # by the poll's number
        self._by_subscription: dict[SubscriptionKey, dict[int, None]] = {}
        """The numbers of each subscription's polls, as an ordered set. Empty ones are removed."""
        self._deadlines: Deadlines[int] = Deadlines()
        self._number = 0  # of the latest poll

    @property
    def next_ns(self) -> int | None:
        """The earliest long-poll deadline, if any."""
        return self._deadlines.next_ns

    def watch(
        self, key: SubscriptionKey, known_epoch: int, until_ns: int, now_ns: int, promise: Promise[Position]
    ) -> None:
        """Resolve `promise` with the subscription's position, at the latest at `until_ns`.

        It resolves earlier once the subscription's seek epoch differs from `known_epoch`, which the reader has.
        """
        position = self._position(*key)
        if position.seek_epoch != known_epoch or until_ns <= now_ns:
            promise.resolve(position)
        elif len(self._waiting) >= SEEK_WAITS_MAX:
            promise.reject(
                LimitReached(
                    f"{SEEK_WAITS_MAX:,} readers are already waiting; try again later", reason="seek_waits"
                )
            )
        else:
            self._number += 1
            self._waiting[self._number] = key, promise
            self._by_subscription.setdefault(key, {})[self._number] = None
            self._deadlines.set(self._number, until_ns)
            promise.when_abandoned(partial(self._remove, self._number))

    def subscriptions(self, topic_id: int) -> list[str]:
        return [subscription for subscription, watched_id in self._by_subscription if watched_id == topic_id]

    def notify(self, key: SubscriptionKey) -> None:
        """Send the current position to all watchers of a subscription."""
        for number in list(self._by_subscription.get(key, ())):
            self._complete(number)

    def topic_deleted(self, topic_id: int) -> None:
        """Complete all long polls on a deleted topic, so that its readers look it up again and notice."""
        for subscription in self.subscriptions(topic_id):
            self.notify((subscription, topic_id))

    def expire(self, now_ns: int) -> None:
        for number in self._deadlines.due(now_ns):
            self._complete(number)

    def fail(self, error: PlaitError) -> None:
        """Fail all long polls after leadership is lost, so readers retry on the new leader."""
        waiting = self._waiting
        self._waiting = {}
        self._by_subscription.clear()
        self._deadlines.clear()
        for _, promise in waiting.values():
            promise.reject(error)

    def _complete(self, number: int) -> None:
        key, promise = self._waiting[number]
        self._remove(number)
        promise.resolve(self._position(*key))

    def _remove(self, number: int) -> None:
        if number in self._waiting:
            key, _ = self._waiting.pop(number)
            self._deadlines.drop(number)
            numbers = self._by_subscription[key]
            del numbers[number]
            if not numbers:
                del self._by_subscription[key]
