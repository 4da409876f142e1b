"""Wakes the requests that wait for a job to end."""

from __future__ import annotations

import trio

from node.state.jobs.tracker import JobTracker, keys_within


class JobWaiters:
    __slots__ = ("_by_offset",)

    def __init__(self) -> None:
        self._by_offset: dict[int, dict[trio.Event, None]] = {}

    async def wait(self, jobs: JobTracker, offset: int) -> None:
        """Return once an unfinished job has ended, or `wake_all` is called."""
        jobs.on_ended = self._on_ended
        event = trio.Event()
        events = self._by_offset.setdefault(offset, {})
        events[event] = None
        try:
            await event.wait()
        finally:
            del events[event]
            if not events:
                del self._by_offset[offset]

    def wake_all(self) -> None:
        for events in self._by_offset.values():
            for event in events:
                event.set()

    def _on_ended(self, first: int, last: int) -> None:
        for offset in keys_within(self._by_offset, first, last):
            for event in self._by_offset[offset]:
                event.set()
