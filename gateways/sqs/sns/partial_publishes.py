"""Remembers which queues stored a publish that failed, so that its retry stores only the missing copies.

The AWS SDKs give all attempts of a call one invocation id. A new call with the same content is a new message.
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
        self._failed: OrderedDict[bytes, tuple[int, Attempt]] = OrderedDict()  # with the deadline
        self._copies = 0

    def take(self, call: Sequence[str], notification: Notification) -> Attempt | None:
        """Return and forget a failed attempt. `call` identifies the user, the topic and the invocation."""
        self._forget_old()
        found = self._failed.pop(_key(call, notification), None) if self._failed else None
        if found is None:
            return None
        self._copies -= len(found[1].stored)
        return found[1]

    def remember(self, call: Sequence[str], notification: Notification, attempt: Attempt) -> None:
        self.take(call, notification)
        self._failed[_key(call, notification)] = self._clock.monotonic_ns() + REMEMBERED_MS * 1_000_000, attempt
        self._copies += len(attempt.stored)

    def _forget_old(self) -> None:
        while self._failed:
            until_ns, attempt = next(iter(self._failed.values()))
            if self._copies <= COPIES_MAX and self._clock.monotonic_ns() < until_ns:
                return
            self._failed.popitem(last=False)
            self._copies -= len(attempt.stored)


def _key(call: Sequence[str], notification: Notification) -> bytes:
    fields = notification.subject, notification.attributes, notification.group_id, notification.dedup_id
    return sha256(ascii((*call, *fields)).encode() + notification.body).digest()
