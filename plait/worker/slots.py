"""A handler's slots, of which it has `concurrency`.

Rule: a message takes a slot before its handler runs. It frees the slot when the handler returns, or else once it
is settled and its code has ended. So code that cannot be stopped keeps its slot, and the handler never runs more
often at once than it may.
"""

from __future__ import annotations

import time
from functools import partial

import anyio

from plait.client.queues.consumer import Consumer
from plait.worker.calls import Call
from plait.worker.fetch_ahead import FetchAhead
from plait.worker.run import Run

Position = tuple[int, int]
"""A message's (partition, offset)."""


class Slots:
    def __init__(self, count: int) -> None:
        self.count = count
        self.running = 0
        """The messages that have a slot, and are not stuck."""
        self.stuck_since_s: dict[Position, float] = {}
        """The messages whose code goes on after it was told to stop, with the monotonic time of that."""
        self.consumer: Consumer | None = None
        self._fetch_ahead: FetchAhead | None = None
        self._free = anyio.Semaphore(count, fast_acquire=True)
        self._is_isolating = False
        self._is_paused = False

    @property
    def busy(self) -> int:
        return self.running + len(self.stuck_since_s)

    def attach(self, consumer: Consumer | None) -> None:
        """`consumer` must have started."""
        self.consumer = consumer
        self._fetch_ahead = None
        # One slot keeps the order of a partition. With groups, or after giving messages back, it would not.
        if consumer is not None and consumer._attachment is not None and self.count > 1:
            self._fetch_ahead = FetchAhead(consumer._attachment, self.count, lambda: self.busy)
        self._is_paused = False
        self._update_flow()

    async def reserve(self) -> None:
        """Wait for a free slot. Then call `take` or `cancel_reservation`."""
        if self._free.value:
            self._free.acquire_nowait()
        else:
            await self._free.acquire()

    def cancel_reservation(self) -> None:
        self._free.release()

    def take(self) -> None:
        self.running += 1
        if self.stuck_since_s:
            self._update_flow()

    def on_returned(self, run: Run) -> None:
        self.give_back(run)
        if self._fetch_ahead is not None and not run.crashes:  # another crash should then interrupt few jobs
            self._fetch_ahead.count_finished()

    def give_back(self, run: Run) -> None:
        if run.has_slot:
            run.has_slot = False
            self.running -= 1
            self._free_after((run.message.partition, run.message.offset), run.calls)

    def set_isolating(self, is_isolating: bool) -> None:
        self._is_isolating = is_isolating
        self._update_flow()

    def _free_after(self, position: Position, calls: list[Call]) -> None:
        for call in calls:
            if not call.ended.is_set():
                self.stuck_since_s.setdefault(position, time.monotonic())
                call.on_end = partial(self._free_after, position, calls)
                break
        else:
            if calls:  # a delivery without any may repeat a stuck message
                self.stuck_since_s.pop(position, None)
            self._free.release()
        self._update_flow()

    def _update_flow(self) -> None:
        """The broker knows nothing of stuck code, and would deliver messages for their slots."""
        should_pause = self._is_isolating or (bool(self.stuck_since_s) and self.busy >= self.count)
        if self.consumer is None or should_pause == self._is_paused:
            return
        self._is_paused = should_pause
        if should_pause:
            self.consumer.pause()
        else:
            self.consumer.resume()
