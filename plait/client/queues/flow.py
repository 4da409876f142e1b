"""Flow control: bounds the bytes that a consumer has received and not yet handed to the program.

Messages that the program holds do not count, so it can collect any number of them before it acknowledges one.
"""

from __future__ import annotations

from plait.client.network.connection import Connection
from plait.wire.errors import SettingInvalid
from plait.wire.native.requests.core import Flow

PREFETCH_BYTES = 32 << 20
"""Default size of a consumer's buffer at which the broker pauses delivery."""


class FlowControl:
    """Throttles one consumer when its buffer is full, until the buffer is half empty."""

    def __init__(self, connection: Connection, tag: int, limit_bytes: int) -> None:
        self._connection = connection
        self._tag = tag
        self._limit_bytes = limit_bytes
        self._buffered_bytes = 0
        self._throttled = False

    def add(self, size_bytes: int) -> None:
        self._buffered_bytes += size_bytes
        if not self._throttled and self._buffered_bytes >= self._limit_bytes:
            self._throttle(True)

    def remove(self, size_bytes: int) -> None:
        self._buffered_bytes -= size_bytes
        if self._throttled and self._buffered_bytes <= self._limit_bytes // 2:
            self._throttle(False)

    def pause(self) -> None:
        """Ask the broker to pause delivery until the application requests another message."""
        self._throttle(True)

    def start_paused(self) -> None:
        """Record that the broker has paused delivery without a FLOW."""
        self._throttled = True

    def clear(self) -> None:
        """Record that the buffer is empty, and resume delivery."""
        self.remove(self._buffered_bytes)

    def _throttle(self, throttled: bool) -> None:
        self._throttled = throttled
        if self._connection.up:
            # FLOW fails only for a consumer that has ended, which is reported separately.
            self._connection.post(Flow(self._tag, throttled), lambda _: None)


def check_prefetch_bytes(prefetch_bytes: int) -> None:
    """Raise SettingInvalid unless `prefetch_bytes` is a positive integer."""
    if type(prefetch_bytes) is not int or prefetch_bytes < 1:
        raise SettingInvalid(f"prefetch_bytes must be an integer of at least 1, got {prefetch_bytes!r}.")
