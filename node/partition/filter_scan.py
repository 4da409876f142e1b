"""Holds a topic's records against the filter of a shared subscription, a little ahead of its consumers.

    sifted so far ──read──> which do not match ──SIFT──> done, on every replica ──> the others can be leased
         ^                                                     │
         └──────────── while there is room ahead ──────────────┘

Only the leader looks, and only while somebody consumes; what it finds is written down, so a new one goes on from
there.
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
"""Bytes of the log that one step looks at, unless one batch alone is larger."""
SIFT_RANGES = 500
"""Ranges of records that one SIFT names at the most."""
SIFT_AHEAD_RECORDS = 10_000
"""Records that match and that nobody has, with which a subscription has enough for now."""
SIFT_AGAIN_MS = 1_000
"""Wait before it goes on after the log could not be read."""


class Sifting:
    """Of one subscription of one partition, while this replica leads."""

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
        """`end`: the offset behind the last record that is decided. `submit`: has a command applied, given what
        stands in SIFT behind the subscription's id."""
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
        """There may be something to do. `active`: this replica leads, and somebody consumes."""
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
                except PlaitError:  # the log cannot be read now, or leadership went: then nobody is active soon
                    await self._clock.sleep_until(self._clock.monotonic_ns() + SIFT_AGAIN_MS * 1_000_000)
        finally:
            self._running = False

    async def _step(self, first: int) -> None:
        """Look at what comes next, and have it written down. Raises PlaitError."""
        behind, unwanted = await self._sift(first, self._end())
        while first < behind and self._has_work():
            part, unwanted = unwanted[:SIFT_RANGES], unwanted[SIFT_RANGES:]
            until = part[-1][1] + 1 if unwanted else behind
            if not await self._submit([first, until, [list(each) for each in part]]).wait():
                return  # it was sought, or trimmed, meanwhile
            first = until

    async def _sift(self, first: int, end: int) -> tuple[int, list[Range]]:
        """(offset behind what was looked at, the records of that which are not wanted)."""
        entries = self._log.cached_marks(first, SIFT_BYTES)
        if entries is None:
            entries = await self._log.read_marks(first, SIFT_BYTES)
        at, unwanted, turns = first, list[Range](), Turns(self._tasks)
        for entry in entries:
            if entry.mark + entry.span > end:
                break  # proposed and not committed, or of an open transaction
            for low, high in await unwanted_of(batch_of(entry.payload), self._matcher, turns):
                if high >= first:
                    extend(unwanted, max(low, first), high)
            at = entry.mark + entry.span
        if at <= first:
            raise StorageDamaged(f"{self._name} has no record at offset {first} on disk")
        return at, unwanted
