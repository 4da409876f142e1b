"""Waits through a leader election inside a request. The SDKs' own retries can run out before one ends."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import wraps
from typing import Any, TypeVar

from gateways.sqs.request import Handler, Request, Result
from plait.wire.errors import NotLeader, OutcomeUnknown, Unavailable

T = TypeVar("T")
FAILOVER_WAIT_MS = 10_000
"""How long a request is repeated before the client gets a 503."""
RETRY_INTERVAL_MS = 100


async def through_failover(request: Request, attempt: Callable[[], Awaitable[T]]) -> T:
    """Repeat an idempotent `attempt` while there is no leader or the outcome is unknown."""
    clock = request.env.clock
    until_ns = clock.monotonic_ns() + FAILOVER_WAIT_MS * 1_000_000
    while True:
        try:
            return await attempt()
        except (NotLeader, OutcomeUnknown, Unavailable):
            if clock.monotonic_ns() >= until_ns:
                raise
        await clock.sleep_ms(RETRY_INTERVAL_MS)


def retrying(handler: Callable[[Request, Any], Awaitable[Result]]) -> Handler:
    """Wrap an idempotent handler in `through_failover`."""

    @wraps(handler)
    async def run(request: Request, params: Any) -> Result:
        return await through_failover(request, lambda: handler(request, params))

    return run
