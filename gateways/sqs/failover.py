"""Waits through a leader election inside a request. The SDKs' own retries can run out before one ends."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import wraps
from typing import Any

from gateways.sqs.request import Handler, Request, Result
from node.broker import through_failover


def retrying(handler: Callable[[Request, Any], Awaitable[Result]]) -> Handler:
    """Wrap an idempotent handler in `through_failover`."""

    @wraps(handler)
    async def run(request: Request, params: Any) -> Result:
        return await through_failover(request.env.clock, lambda: handler(request, params))

    return run
