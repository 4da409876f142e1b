"""The part of a session that its publishes, fetches and consumers use."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Protocol, TypeVar

from gateways.native.counters import Counters
from gateways.native.limits import GatewayLimits
from gateways.native.namespace import Namespace
from gateways.native.write_buffer import WriteBuffer
from node.broker import Broker
from plait.wire import Buffer
from replication.runtime.actor import Promise

T = TypeVar("T")


class SessionContext(Protocol):
    """Shared connection state and the ways to respond. Implemented by `Session`."""

    broker: Broker
    limits: GatewayLimits
    counters: Counters
    namespace: Namespace
    write_buffer: WriteBuffer
    closing: bool

    def reply_empty(self, correlation: int, promise: Promise[Any]) -> None:
        """Send an OK without fields when the promise resolves."""

    def reply_with(
        self,
        correlation: int,
        promise: Promise[T],
        encode: Callable[[T], Sequence[Buffer]],
        long_poll: bool = False,
    ) -> None:
        """Send the frame that `encode` builds from the promise's result."""

    def reply_error(self, correlation: int, error: Exception) -> None:
        """Send an ERROR response."""

    def on_replied(self) -> None:
        """Re-evaluate backpressure and shutdown after a response."""

    def throttle(self, throttle_ms: int) -> None:
        """Stop reading requests for `throttle_ms`."""

    def fail(self, error: Exception) -> None:
        """Close the connection after an unexpected exception."""
