"""Hearing that a stream subscription was set to another place, while it is read.

    POSITION(known) ──answered when there was another seek──> the reader goes there ──> POSITION(known) ...

What a reader commits says which seek it has heard of; so a commit that was on its way counts for nothing.
"""

from __future__ import annotations

import weakref
from typing import TYPE_CHECKING

from plait.client.backoff import Backoff
from plait.client.connection import Connection, Reply
from plait.client.pinning import PinnedTopic
from plait.wire.messages import FEATURE_SEEK, Committed, Ok, Positioned, Positions, read_result
from plait.wire.subscribing import Position

if TYPE_CHECKING:
    from plait.client.subscription import Subscription

SEEK_WAIT_MS = 60_000
"""How long the broker may wait for a seek before it answers that there was none."""
UNKNOWN = -1
"""No seek was heard of: brokers of earlier versions know none."""


class Seeking:
    """Of one reader. Has no task: it asks, and the answer's callback asks again."""

    def __init__(self, connection: Connection, topic: PinnedTopic, subscription: Subscription) -> None:
        self.sought = UNKNOWN
        """The last seek that the reader knows of."""
        self._moved: dict[int, int] = {}
        """Where partitions were set that are not read yet, since `stored` was asked last."""
        self._connection = connection
        self._topic = topic
        self._name = subscription.name
        self._subscription = weakref.ref(subscription)
        self._asked = False
        self._closed = False
        self._backoff = Backoff(connection.outside.random)

    async def stored(self) -> dict[int, int]:
        """Where the subscription is, by partition. What is done with it later is to be `corrected`."""
        connection = self._connection
        self._moved.clear()
        if connection.welcome is None or not connection.welcome.has(FEATURE_SEEK):
            answer = await connection.request(lambda: Committed(0, self._name, self._topic.wire_name), Positions)
            return dict(answer.positions)
        found = await connection.request(
            lambda: Position(0, self._name, self._topic.wire_name, UNKNOWN, 0), Positioned
        )
        self._heard(found)
        if not self._asked and not self._closed:
            connection.listeners[self] = None
            self._ask()
        return dict(found.positions)

    def moved(self, partition: int, offset: int) -> None:
        """A partition that is about to be read was set to another place."""
        self._moved[partition] = offset

    def corrected(self, positions: dict[int, int]) -> dict[int, int]:
        """Positions to begin at, with what was heard since `stored`."""
        return {partition: self._moved.get(partition, offset) for partition, offset in positions.items()}

    def came_up(self) -> None:
        """Listener of the connection."""
        self._ask()

    def went_down(self) -> None:
        """Likewise: what was asked is answered with an error."""

    def close(self) -> None:
        """Nobody reads any more."""
        self._closed = True
        self._connection.listeners.pop(self, None)

    def _ask(self) -> None:
        welcome = self._connection.welcome
        if self._asked or self._closed or not self._connection.ready or welcome is None:
            return
        if welcome.has(FEATURE_SEEK):
            self._asked = True
            asked = Position(0, self._name, self._topic.wire_name, self.sought, SEEK_WAIT_MS)
            self._connection.post(asked, self._answered)

    def _answered(self, reply: Reply) -> None:
        self._asked = False
        if self._closed:
            return
        if isinstance(reply, Ok):
            self._backoff.reset()
            self._heard(read_result(Positioned, reply))
            self._ask()
        elif reply.retriable and self._connection.up:  # otherwise the next connection asks
            self._connection.timers.call_later(self._backoff.next_s(), self._ask)

    def _heard(self, found: Positioned) -> None:
        subscription = self._subscription()
        if subscription is None:
            self.close()
        elif found.sought != self.sought:
            if self.sought != UNKNOWN:
                subscription.was_sought(dict(found.positions))
            self.sought = found.sought
