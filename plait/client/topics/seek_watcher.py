"""Detects that a subscription's offsets were reset (a seek) while it is being read, by long-polling the broker.

The seek epoch changes with every seek. Commits carry it, so a commit in flight during a seek cannot undo the seek.
"""

from __future__ import annotations

import weakref
from typing import Protocol

from plait.client.network.connection import Connection, Reply
from plait.client.network.metadata import PinnedTopic
from plait.client.runtime.backoff import JitteredBackoff
from plait.wire.native.requests.subscriptions import Position
from plait.wire.native.responses import Ok, Positioned, read_result

SEEK_WAIT_MS = 60_000
"""Long-poll timeout of a POSITION request."""
EPOCH_UNKNOWN = -1
"""The `seek_epoch` before the first response, and with brokers that do not support seeks."""


class SeekListener(Protocol):
    name: str

    def on_seek(self, positions: dict[int, int]) -> None: ...


class SeekWatcher:
    """Watches for seeks on behalf of one reader. Each response callback sends the next poll."""

    def __init__(self, connection: Connection, topic: PinnedTopic, subscription: SeekListener) -> None:
        self.seek_epoch = EPOCH_UNKNOWN
        """Identifies the latest offset reset (seek) this reader has seen. Commits from before a seek fail."""
        self._moved: dict[int, int] = {}
        """Seek targets received since `fetch_committed` for partitions that are not being read yet."""
        self._connection = connection
        self._topic = topic
        self._name = subscription.name
        self._subscription = weakref.ref(subscription)
        self._in_flight = False
        self._closed = False
        self._request: Position | None = None
        self._backoff = JitteredBackoff(connection.environment.random)

    async def fetch_committed(self) -> dict[int, int]:
        """Fetch committed offsets and pending starts, and watch for seeks, which `corrected` applies to them."""
        connection = self._connection
        self._moved.clear()
        response = await connection.request(
            lambda: Position(self._name, self._topic.wire_name, EPOCH_UNKNOWN, 0), Positioned
        )
        self._on_position(response)
        if not self._in_flight and not self._closed:
            connection.listeners[self] = None
            self._poll()
        return dict(response.positions)

    def moved(self, partition: int, offset: int) -> None:
        """Record a seek on a partition that is not being read yet."""
        self._moved[partition] = offset

    def corrected(self, partition: int, start: int) -> int:
        """Return the offset of a seek received since `fetch_committed`, and otherwise `start`."""
        return self._moved.get(partition, start)

    def on_connect(self) -> None:
        self._poll()

    def on_disconnect(self) -> None:
        """Do nothing, since the pending poll fails through its callback."""

    def close(self) -> None:
        self._closed = True
        self._connection.listeners.pop(self, None)
        self._connection.end_poll(self._request)

    def _poll(self) -> None:
        if self._in_flight or self._closed or not self._connection.ready:
            return
        self._in_flight = True
        self._request = Position(self._name, self._topic.wire_name, self.seek_epoch, SEEK_WAIT_MS)
        self._connection.post(self._request, self._on_response)

    def _on_response(self, reply: Reply) -> None:
        self._in_flight = False
        if self._closed:
            return
        if isinstance(reply, Ok):
            self._backoff.reset()
            self._on_position(read_result(Positioned, reply))
            self._poll()
        elif reply.retriable and self._connection.up:  # otherwise polling resumes on reconnect
            self._connection.timers.call_later(self._backoff.next_s(), self._poll)

    def _on_position(self, response: Positioned) -> None:
        subscription = self._subscription()
        if subscription is None:
            self.close()
        elif response.sought != self.seek_epoch:
            if self.seek_epoch != EPOCH_UNKNOWN:
                subscription.on_seek({number: offset for number, offset in response.positions if offset >= 0})
            self.seek_epoch = response.sought
