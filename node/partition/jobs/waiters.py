"""Wakes the requests that wait for a job to end."""

from __future__ import annotations

from node.state.jobs.tracker import JobTracker, keys_within
from replication.runtime.promise import Promise


class JobWaiters:
    __slots__ = ("_by_offset",)

    def __init__(self) -> None:
        self._by_offset: dict[int, dict[Promise[None], None]] = {}

    async def wait(self, jobs: JobTracker, offset: int) -> None:
        """Return once an unfinished job has ended, or `wake_all` is called."""
        jobs.on_ended = self._on_ended
        end: Promise[None] = Promise()
        ends = self._by_offset.setdefault(offset, {})
        ends[end] = None
        try:
            await end.wait()
        finally:
            del ends[end]
            if not ends:
                del self._by_offset[offset]

    def wake_all(self) -> None:
        for ends in self._by_offset.values():
            for end in ends:
                end.resolve(None)

    def _on_ended(self, first: int, last: int) -> None:
        for offset in keys_within(self._by_offset, first, last):
            for end in self._by_offset[offset]:
                end.resolve(None)
