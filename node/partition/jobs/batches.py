"""Releases a batch's callback, which is a job that is held until others have ended.

The callback's leader asks the other jobs' leaders, which answer once those have ended. A job can be retried
meanwhile, so it asks until none has had to wait. A release can be repeated, so a new leader simply asks again.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from node.partition.context import PartitionContext
from node.state.commands import jobs as job_commands
from node.state.machine import PartitionState
from node.structures.ranges import Range
from plait.wire.errors import PlaitError, Unavailable
from plait.wire.headers.jobs import Awaited
from replication.runtime.promise import Promise

RETRY_MS = 200


class HeldJobs:
    """Has a task for each held job, during one Raft term."""

    def __init__(
        self,
        name: str,
        state: PartitionState,
        context: PartitionContext,
        submit: Callable[[list[Any]], Promise[Any]],
    ) -> None:
        self.is_stopped = False
        self._name = name
        self._state = state
        self._context = context
        self._submit = submit
        self._newest = -1  # the highest offset that has got a task

    def poll(self, held: dict[int, bytes]) -> None:
        for offset in reversed(held):
            if offset <= self._newest:
                break
            self._context.tasks.spawn(f"{self._name}/batch", self._release, offset, Awaited.decode(held[offset]))
        self._newest = max(self._newest, next(reversed(held)))

    def _is_held(self, offset: int) -> bool:
        return not self.is_stopped and self._state.jobs is not None and offset in self._state.jobs.held

    async def _release(self, offset: int, awaited: Awaited) -> None:
        while self._is_held(offset):
            try:
                if await self._have_all_ended(offset, awaited):
                    await self._submit(job_commands.release_held(offset)).wait()
            except PlaitError:
                await self._context.clock.sleep_ms(RETRY_MS)

    async def _have_all_ended(self, offset: int, awaited: Awaited) -> bool:
        """Wait for the jobs, and return whether that was unnecessary."""
        had_ended = True
        for partition, ranges in awaited.ranges.items():
            while self._is_held(offset) and await self._unfinished(awaited.queue, partition, ranges):
                had_ended = False
        return had_ended and self._is_held(offset)

    async def _unfinished(self, name: str, partition: int, ranges: list[Range]) -> list[Range]:
        """Return the ranges that had unfinished jobs, after a wait for those. A deleted queue has none."""
        context = self._context
        queue = context.topic(name)
        if queue is None or partition >= len(queue.groups):
            await context.refresh_catalogue()
            queue = context.topic(name)
        if queue is not None and queue.kind == "queue" and partition < len(queue.groups):
            return await context.await_jobs(queue.groups[partition], ranges).wait()
        if context.is_restoring():
            raise Unavailable(f"{name} may not have been restored yet")
        return []
