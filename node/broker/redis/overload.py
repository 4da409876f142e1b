"""Makes a Redis command wait while its leader is overloaded, because Redis's clients do not retry an error."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from node.partition.publish import PUBLISH_WAIT_MS
from node.routing.publish_forwarder import retry_delay_ns
from plait.wire.errors import Overloaded
from replication.runtime.environment import NS_PER_MS, Clock
from replication.runtime.promise import Promise

T = TypeVar("T")


async def through_overload(clock: Clock, send: Callable[[], Promise[T]]) -> T:
    """Repeat a request for up to PUBLISH_WAIT_MS. That is safe: after Overloaded, nothing was written."""
    until_ns = clock.monotonic_ns() + PUBLISH_WAIT_MS * NS_PER_MS
    while True:
        try:
            return await send().wait()
        except Overloaded as error:
            if clock.monotonic_ns() >= until_ns:
                raise
            await clock.sleep_until(clock.monotonic_ns() + retry_delay_ns(error))
