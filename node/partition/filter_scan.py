"""Applies a shared subscription's filter to a topic's records, slightly ahead of its consumers.

The leader scans while consumers are attached, and proposes commands that settle the non-matching records. The
remaining records can then be leased. Progress is replicated, so a new leader resumes the scan.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from node.delivery.inflight_window import WINDOW_RANGES_MAX
from node.records.entries import batch_of
from node.records.filtering import Turns, unwanted_of
from node.state.subscriptions import Subscribed
from node.structures.ranges import Range, extend
from plait.wire.errors import PlaitError, StorageDamaged
from plait.wire.filters import Matcher
from replication.runtime.actor import Promise
from replication.runtime.environment import Clock, Tasks
from replication.storage.log import GroupLog

SIFT_BYTES = 1 << 20
"""Log bytes that a filter scan reads per step, unless one batch alone is larger."""
SIFT_RANGES = 500
"""Maximum record ranges in one filter command."""
SIFT_AHEAD_RECORDS = 10_000
"""Number of matching, unleased records at which a filter scan pauses."""
SIFT_AGAIN_MS = 1_000
"""Delay before a filter scan retries after an error."""


class Sifting:
    """Runs the filter scan of one subscription on a partition's leader."""

    def __init__(
        self,
        name: str,
        subscribed: Subscribed,
        matcher: Matcher,
        log: GroupLog,
        tasks: Tasks,
        clock: Clock,
        end: Callable[[], int],
        submit: Callable[[list[Any]], Promise[Any]],
    ) -> None:
        """`end` returns the last stable offset. `submit` proposes the filter command, given the arguments that
        follow the subscription id.
        """
        self._name = name
        self._subscribed = subscribed
        self._matcher = matcher
        self._log = log
        self._tasks = tasks
        self._clock = clock
        self._end = end
        self._submit = submit
        self._active = False
        self._running = False

    def look(self, active: bool) -> None:
        """Start scanning if there is work. `active` means that this replica leads and consumers are attached."""
        self._active = active
        if not self._running and self._has_work():
            self._running = True
            self._tasks.spawn(f"{self._name}/sift", self._run)

    def _has_work(self) -> bool:
        shared = self._subscribed.shared
        ahead = shared.window.ready.count + shared.window.until - shared.window.end
        most = WINDOW_RANGES_MAX // 2
        return (
            self._active
            and shared.window.until < self._end()
            and ahead < SIFT_AHEAD_RECORDS
            and (shared.window.range_count < most or shared.window.sifted_ranges < most)
        )

    async def _run(self) -> None:
        try:
            while self._has_work():
                try:
                    await self._step(self._subscribed.sifted)
                except PlaitError:  # the read failed, or leadership was lost and the scan is about to stop
                    await self._clock.sleep_until(self._clock.monotonic_ns() + SIFT_AGAIN_MS * 1_000_000)
        finally:
            self._running = False

    async def _step(self, first: int) -> None:
        """Scan one chunk starting at `first` and commit the result. Raises PlaitError."""
        behind, unwanted = await self._sift(first, self._end())
        while first < behind and self._has_work():
            part, unwanted = unwanted[:SIFT_RANGES], unwanted[SIFT_RANGES:]
            until = part[-1][1] + 1 if unwanted else behind
            if not await self._submit([first, until, [list(each) for each in part]]).wait():
                return  # a seek or trim moved the subscription
            first = until

    async def _sift(self, first: int, end: int) -> tuple[int, list[Range]]:
        """Return the offset after the scanned records, and the ranges that do not match the filter."""
        entries = self._log.cached_marks(first, SIFT_BYTES)
        if entries is None:
            entries = await self._log.read_marks(first, SIFT_BYTES)
        at, unwanted, turns = first, list[Range](), Turns(self._tasks)
        for entry in entries:
            if entry.mark + entry.span > end:
                break  # uncommitted, or beyond the start of an open transaction
            for low, high in await unwanted_of(batch_of(entry.payload), self._matcher, turns):
                if high >= first:
                    extend(unwanted, max(low, first), high)
            at = entry.mark + entry.span
        if at <= first:
            raise StorageDamaged(f"{self._name} has no record at offset {first} on disk")
        return at, unwanted
