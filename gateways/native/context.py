"""The interface through which the publish, fetch and consume handlers use a client's session."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Protocol, TypeVar

from gateways.common.write_buffer import WriteBuffer
from gateways.native.counters import Counters
from gateways.native.limits import GatewayLimits
from node.broker import BrokerSession
from plait.wire import Buffer
from replication.runtime.promise import Promise

T = TypeVar("T")


class SessionContext(Protocol):
    """Shared connection state and the ways to respond. Implemented by `Session`, which documents the members."""

    broker: BrokerSession
    limits: GatewayLimits
    counters: Counters
    write_buffer: WriteBuffer
    closing: bool

    def reply_empty(self, correlation: int, promise: Promise[Any]) -> None: ...

    def reply_with(
        self,
        correlation: int,
        promise: Promise[T],
        encode: Callable[[T], Sequence[Buffer]],
        long_poll: bool = False,
    ) -> None: ...

    def reply_error(self, correlation: int, error: Exception) -> None: ...

    def on_replied(self) -> None: ...

    def throttle(self, throttle_ms: int) -> None: ...

    def fail(self, error: Exception) -> None: ...
