"""Remembers which queues stored a publish that failed, so that its retry stores only the missing copies.

A retry is recognized by its content. That is safe even for a new message with the same content: each failure is
matched once, so every publish that succeeds accounts for one copy in each queue.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from hashlib import sha256
from typing import NamedTuple

from gateways.sqs.request import Context
from gateways.sqs.sns.notification import Notification

REMEMBERED_MS = 15 * 60_000
"""How long after a failure its retry is recognized."""
COPIES_MAX = 200_000
"""Stored copies of failed publishes that a node remembers. The oldest are forgotten first."""


class Attempt(NamedTuple):
    message_id: str
    time_ms: int
    stored: frozenset[int] = frozenset()
    """The topic ids of the queues that have their copy."""


class PartialPublishes:
    def __init__(self, context: Context) -> None:
        self._clock = context.env.clock
        self._failed: OrderedDict[bytes, tuple[int, list[Attempt]]] = OrderedDict()  # with the deadline
        self._copies = 0

    def take(self, source: Sequence[str], notification: Notification) -> Attempt | None:
        """Return and forget a failed attempt to publish this. `source` identifies the user and the topic."""
        self._forget_old()
        key = _key(source, notification) if self._failed else b""
        if key not in self._failed:
            return None
        attempts = self._failed[key][1]
        attempt = attempts.pop(0)
        self._copies -= len(attempt.stored)
        if not attempts:
            del self._failed[key]
        return attempt

    def remember(self, source: Sequence[str], notification: Notification, attempt: Attempt) -> None:
        key = _key(source, notification)
        _, attempts = self._failed.pop(key, (0, []))
        attempts.append(attempt)
        self._failed[key] = self._clock.monotonic_ns() + REMEMBERED_MS * 1_000_000, attempts
        self._copies += len(attempt.stored)

    def _forget_old(self) -> None:
        while self._failed:
            until_ns, attempts = next(iter(self._failed.values()))
            if self._copies <= COPIES_MAX and self._clock.monotonic_ns() < until_ns:
                return
            self._failed.popitem(last=False)
            self._copies -= sum(len(attempt.stored) for attempt in attempts)


def _key(source: Sequence[str], notification: Notification) -> bytes:
    fields = notification.subject, notification.attributes, notification.group_id, notification.dedup_id
    return sha256(ascii((*source, *fields)).encode() + notification.body).digest()
