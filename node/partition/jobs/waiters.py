"""Wakes the requests that wait for a job to end."""

from __future__ import annotations

from node.state.jobs.tracker import JobTracker, keys_within
from node.structures.keyed_waits import KeyedWaits


class JobWaiters:
    __slots__ = ("_waits",)

    def __init__(self) -> None:
        self._waits: KeyedWaits[int] = KeyedWaits()  # by offset

    async def wait(self, jobs: JobTracker, offset: int) -> None:
        """Return once an unfinished job has ended, or `wake_all` is called."""
        jobs.on_ended = self._on_ended
        await self._waits.wait(offset)

    def wake_all(self) -> None:
        self._waits.wake(self._waits.by_key)

    def _on_ended(self, first: int, last: int) -> None:
        self._waits.wake(keys_within(self._waits.by_key, first, last))
