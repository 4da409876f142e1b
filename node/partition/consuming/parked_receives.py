"""Idle long polls, set aside so that the work of a leader's turn does not grow with their number."""

from __future__ import annotations

from collections import OrderedDict
from heapq import heapify, heappop, heappush
from itertools import islice
from typing import Generic, TypeVar

T = TypeVar("T")

IDLE_RECEIVES_MAX = 4
"""Idle requests per subscription that are not parked, so that a record can be leased as it is published."""


class ParkedReceives(Generic[T]):
    """Requests by owner, in order of arrival within each subscription."""

    def __init__(self) -> None:
        self._requests: dict[str, tuple[str, int, T]] = {}  # (subscription, deadline, request)
        self._owners: dict[str, OrderedDict[str, None]] = {}  # by subscription; none is empty
        self._deadlines: list[tuple[int, str]] = []  # a heap, which may include requests that have left

    def __bool__(self) -> bool:
        return bool(self._requests)

    def add(self, owner: str, subscription: str, deadline_ms: int, request: T) -> None:
        self._requests[owner] = subscription, deadline_ms, request
        self._owners.setdefault(subscription, OrderedDict())[owner] = None
        heappush(self._deadlines, (deadline_ms, owner))
        if len(self._deadlines) > 2 * len(self._requests):
            self._deadlines = [(when_ms, each) for each, (_, when_ms, _) in self._requests.items()]
            heapify(self._deadlines)

    def pop(self, owner: str) -> T | None:
        if owner not in self._requests:
            return None
        subscription, _, request = self._requests.pop(owner)
        del self._owners[subscription][owner]
        if not self._owners[subscription]:
            del self._owners[subscription]
        return request

    def subscriptions(self) -> list[str]:
        return list(self._owners)

    def oldest(self, subscription: str, count: int) -> list[str]:
        """Return the owners of a subscription's first `count` requests."""
        return list(islice(self._owners[subscription], max(0, count)))

    def first_deadline(self) -> tuple[int, str] | None:
        """Return the (deadline, owner) of the request that times out first."""
        while self._deadlines:
            deadline_ms, owner = first = self._deadlines[0]
            if owner in self._requests and self._requests[owner][1] == deadline_ms:
                return first
            heappop(self._deadlines)
        return None
