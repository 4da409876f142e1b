"""Runs a message that keeps crashing its worker alone in the process, so that no other gets the blame.

Rule: a crash counts against a message only while the broker has its mark, and it has the mark only while no other
attempt is running in this process. What else the worker holds, or is about to receive, does not matter.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import anyio

from plait.wire.errors import PlaitError
from plait.wire.native.features import ISOLATION_CRASHES_MIN
from plait.worker.run import Run
from plait.worker.slots import Slots

ALONE_S = 10
"""How long a message may hold up the others at first. Each further crash multiplies that by ten."""
GROWTHS_MAX = 6
WAIT_MAX_S = 1_000
"""The longest wait for the other attempts to end. A stuck one never does."""
POLL_S = 0.05


class Isolation:
    def __init__(self) -> None:
        self.slots: list[Slots] = []
        """Those of all handlers."""
        self.is_taken = False

    @asynccontextmanager
    async def alone(self, run: Run) -> AsyncIterator[None]:
        """Pause all consumers, and wait until no other attempt is running. Raises PlaitError."""
        assert not self.is_taken, "one message at a time"
        limit_s = ALONE_S * 10 ** min(run.crashes - ISOLATION_CRASHES_MIN, GROWTHS_MAX)
        turn = anyio.CancelScope()
        self._set_taken(True)
        run.tasks.start_soon(self._resume_after, turn, run)
        try:
            if await self._others_end_within(min(limit_s, WAIT_MAX_S)):
                await run.consumer._mark_alone(run.message, True)
                turn.deadline = anyio.current_time() + limit_s
            else:
                turn.cancel()
            yield
        finally:
            turn.cancel()

    async def _others_end_within(self, limit_s: float) -> bool:
        with anyio.move_on_after(limit_s) as waiting:
            while sum(slots.busy for slots in self.slots) > 1:  # noqa: ASYNC110 - this wait is rare
                await anyio.sleep(POLL_S)
        return not waiting.cancelled_caught

    async def _resume_after(self, turn: anyio.CancelScope, run: Run) -> None:
        try:
            with turn:
                await anyio.sleep_forever()
            await _remove_mark(run)
        finally:
            self._set_taken(False)

    def _set_taken(self, is_taken: bool) -> None:
        self.is_taken = is_taken
        for slots in self.slots:
            slots.set_isolating(is_taken)


async def _remove_mark(run: Run) -> None:
    """The mark also ends with the lease."""
    while run.message.is_unsettled and run.message.has_lease:
        with suppress(PlaitError):
            await run.consumer._mark_alone(run.message, False)
            return
        await anyio.sleep(POLL_S)
