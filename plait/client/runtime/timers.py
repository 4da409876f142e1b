"""One timer task for the client's linger times, retries, deadlines, lease renewals and auto-commits."""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable

import anyio

from plait.client.runtime.event_loop import EventLoop


class Timers:
    """A heap of scheduled callbacks. Timers cannot be cancelled, so callbacks must tolerate stale calls."""

    def __init__(self, loop: EventLoop) -> None:
        self._loop = loop
        self._external: deque[Callable[[], None]] = deque()
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._count = 0
        self._wake: anyio.Event | None = None

    def call_at(self, when_s: float, call: Callable[[], None]) -> None:
        """Call `call()` when the loop's clock (`anyio.current_time`) reaches `when_s`; past times count as now."""
        self._count += 1  # keeps timers with equal times in FIFO order
        heapq.heappush(self._heap, (when_s, self._count, call))
        if self._wake is not None and self._heap[0][1] == self._count:
            self._wake.set()

    def call_later(self, delay_s: float, call: Callable[[], None]) -> None:
        self.call_at(anyio.current_time() + delay_s, call)

    def call_threadsafe(self, call: Callable[[], None]) -> None:
        """Call `call()` soon in the timer task. Safe in any thread and in a signal handler."""
        self._external.append(call)
        self._loop.call_soon(self._notify)

    def _notify(self) -> None:
        if self._wake is not None:
            self._wake.set()

    async def run(self) -> None:
        """Run due callbacks until cancelled."""
        while True:
            while self._external:
                self._external.popleft()()
            now_s = anyio.current_time()
            while self._heap and self._heap[0][0] <= now_s:
                heapq.heappop(self._heap)[2]()
            self._wake = anyio.Event()
            if self._heap:
                with anyio.move_on_after(self._heap[0][0] - anyio.current_time()):
                    await self._wake.wait()
            else:
                await self._wake.wait()
