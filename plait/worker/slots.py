"""A handler's slots, of which it has `concurrency`.

Rule: a message takes a slot before its handler runs, and frees it once it is settled and its thread has ended. So
a thread that cannot be stopped keeps its slot, and the handler never runs more often at once than it may.
"""

from __future__ import annotations

import time
from functools import partial

import anyio

from plait.client.messages.types import Received
from plait.client.queues.consumer import Consumer
from plait.worker.threads import ThreadCall

Position = tuple[int, int]
"""A message's (partition, offset)."""


class Slots:
    def __init__(self, count: int) -> None:
        self.count = count
        self.running = 0
        """The messages that have a slot and are not settled yet."""
        self.stuck_since_s: dict[Position, float] = {}
        """The messages whose threads go on after they were told to stop, with the monotonic time of that."""
        self.consumer: Consumer | None = None
        self._free = anyio.Semaphore(count, fast_acquire=True)
        self._is_isolating = False
        self._is_paused = False

    def attach(self, consumer: Consumer | None) -> None:
        self.consumer = consumer
        self._is_paused = False
        self._update_flow()

    async def reserve(self) -> None:
        """Wait for a free slot. Then call `take` or `cancel_reservation`."""
        await self._free.acquire()

    def cancel_reservation(self) -> None:
        self._free.release()

    def take(self) -> None:
        self.running += 1
        if self.stuck_since_s:
            self._update_flow()

    def give_back(self, message: Received, thread: ThreadCall | None) -> None:
        self.running -= 1
        if thread is None or thread.ended.is_set():
            self._free.release()
        else:
            position = message.partition, message.offset
            self.stuck_since_s[position] = time.monotonic()
            thread.on_end = partial(self._on_thread_end, position)
        if self.stuck_since_s:
            self._update_flow()

    def set_isolating(self, is_isolating: bool) -> None:
        self._is_isolating = is_isolating
        self._update_flow()

    async def flush(self) -> None:
        if self.consumer is not None:
            await self.consumer.flush()

    def _on_thread_end(self, position: Position) -> None:
        del self.stuck_since_s[position]
        self._free.release()
        self._update_flow()

    def _update_flow(self) -> None:
        """The broker knows nothing of stuck threads, and would deliver messages for their slots."""
        stuck = len(self.stuck_since_s)
        should_pause = self._is_isolating or (stuck > 0 and stuck + self.running >= self.count)
        if self.consumer is None or should_pause == self._is_paused:
            return
        self._is_paused = should_pause
        if should_pause:
            self.consumer.pause()
        else:
            self.consumer.resume()
