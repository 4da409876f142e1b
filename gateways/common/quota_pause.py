"""Holds back the requests that an exceeded quota limits, while a connection's other requests go on."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Generic, TypeVar

from node.broker import Broker
from replication.runtime.empty_deque import EMPTY_DEQUE
from replication.runtime.environment import NS_PER_MS

T = TypeVar("T")
DEFERRED_BYTES_MAX = 16 * 1024 * 1024
DEFERRED_REQUESTS_MAX = 128 * 1024
"""Once a connection's deferred requests reach either limit, the gateway stops reading from it."""
REQUEST_BYTES = 512
"""The memory of a deferred request beyond its content."""
NODE_SHARE = 4
NODE_BYTES_MAX = 1024 * 1024 * 1024
"""All connections' deferred requests may take 1/NODE_SHARE of the node's memory limit, up to NODE_BYTES_MAX."""
FULL_POLL_MS = 50
"""How often a connection whose deferred requests are at their limit looks for room."""


class QuotaPause(Generic[T]):
    """One connection's pause for one quota, and the requests that are deferred until it ends."""

    __slots__ = ("_node", "_on_end", "_size_bytes", "deferred", "until_ns")

    def __init__(self, node: Broker, on_end: Callable[[], None]) -> None:
        self._node = node
        self._on_end = on_end
        self._size_bytes = 0
        self.deferred: deque[tuple[T, int]] = EMPTY_DEQUE  # shared until `defer`, to save memory
        """Each request with the size of its content, oldest first."""
        self.until_ns = 0
        """The monotonic time at which the pause ends, or 0 if there is no pause."""

    def extend(self, duration_ms: int) -> None:
        """Pause for at least this long from now. Even with 0, `on_end` is called later, from a task."""
        if not self.until_ns:
            self._node.tasks.spawn("quota pause", self._end)
        end_ns = self._node.usage.clock.monotonic_ns() + duration_ms * NS_PER_MS
        self.until_ns = max(1, self.until_ns, end_ns)  # never 0, which means no pause

    @property
    def is_full(self) -> bool:
        if not self.deferred:
            return False
        budget = self._node.pressure.input  # counts the input that all of the node's connections have read ahead
        return (
            self._size_bytes >= DEFERRED_BYTES_MAX
            or len(self.deferred) >= DEFERRED_REQUESTS_MAX
            or budget.unparsed_bytes >= budget.share(NODE_SHARE, NODE_BYTES_MAX)
        )

    def defer(self, request: T, size_bytes: int) -> None:
        if self.deferred is EMPTY_DEQUE:
            self.deferred = deque()
        self.deferred.append((request, size_bytes))
        self._size_bytes += size_bytes
        self._node.pressure.input.unparsed_bytes += size_bytes + REQUEST_BYTES

    def pop(self) -> T:
        request, size_bytes = self.deferred.popleft()
        self._size_bytes -= size_bytes
        self._node.pressure.input.unparsed_bytes -= size_bytes + REQUEST_BYTES
        return request

    def clear(self) -> None:
        while self.deferred:
            self.pop()

    async def _end(self) -> None:
        clock = self._node.usage.clock
        while clock.monotonic_ns() < self.until_ns:
            await clock.sleep_until(self.until_ns)
        self.until_ns = 0
        self._on_end()
