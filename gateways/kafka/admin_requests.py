"""Runs the items of an administrative request, each with its own result, through elections."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Hashable, Sequence
from typing import Any, TypeVar

import trio

from gateways.kafka.errors import Code, KafkaError
from gateways.kafka.session import Request, Response
from plait.wire.errors import PlaitError
from replication.runtime.actor import Promise

T = TypeVar("T")
ITEMS_MAX = 10_000
"""Maximum topics or resources in one request."""
CONCURRENT_ITEMS = 16
RETRY_S = 0.1
RETRY_WINDOW_S = 15.0
"""How long a request retries transient errors. Kafka's admin clients report them instead of retrying."""


class AdminRequest:
    def __init__(self, request: Request, timeout_ms: int = 0) -> None:
        self._request = request
        window_s = min(RETRY_WINDOW_S, timeout_ms / 1_000) if timeout_ms > 0 else RETRY_WINDOW_S
        self._deadline = trio.current_time() + window_s

    async def call(self, operation: Callable[[], Promise[T]]) -> T:
        """Run an idempotent operation of the broker, and retry it while there is no leader."""
        while True:
            try:
                return await operation().wait()
            except PlaitError as error:
                if not (error.retriable or error.unknown) or trio.current_time() >= self._deadline:
                    raise
            await trio.sleep(RETRY_S)

    async def each(
        self,
        items: Sequence[T],
        identify: Callable[[T], dict[str, Hashable]],
        run: Callable[[T], Awaitable[Response | None]],
    ) -> list[Response]:
        """Catch up with the cluster, and return a result or an error for each item.

        `identify` returns the fields that name an item in its result.
        """
        request = self._request
        results: list[dict[str, Any]] = [identify(item) for item in items]
        counts = Counter(tuple(result.values()) for result in results)
        pending = zip(items, results, strict=True)

        def fail(result: Response, error: Exception) -> None:
            result |= {"error_code": request.code(error), "error_message": request.message(error)}

        async def work() -> None:
            for item, result in pending:
                await trio.lowlevel.checkpoint()
                try:
                    if counts[tuple(result.values())] > 1:
                        raise KafkaError(Code.INVALID_REQUEST, "the request names this more than once")
                    result |= await run(item) or {}
                except (KafkaError, PlaitError) as error:
                    fail(result, error)

        try:
            if len(items) > ITEMS_MAX:
                raise KafkaError(Code.POLICY_VIOLATION, f"a request has at most {ITEMS_MAX:,} items; split it")
            await self.call(request.broker.topology.refresh)
        except (KafkaError, PlaitError) as error:
            for result in results:
                fail(result, error)
            return results
        async with trio.open_nursery() as nursery:
            for _ in items[:CONCURRENT_ITEMS]:
                nursery.start_soon(work)
        return results
