"""Runs a message that keeps crashing its worker alone in the process, so that no other gets the blame.

The broker counts a crash against a message only if the connection held no other.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import anyio
from anyio.abc import TaskGroup

from plait.wire.errors import PlaitError
from plait.worker.slots import Slots

CRASHES_MIN = 2
"""After one crash, such as a kill during a deploy, the messages run as usual."""
ALONE_S = (10, 100, 1_000)
"""How long a message may hold up the worker's other messages, after CRASHES_MIN crashes and after more."""
POLL_S = 0.05


class Isolation:
    def __init__(self) -> None:
        self.slots: list[Slots] = []
        """Those of all handlers."""
        self.is_taken = False

    @asynccontextmanager
    async def alone(self, crashes: int, tasks: TaskGroup) -> AsyncIterator[None]:
        """Pause all consumers, and wait until the caller's message is the only one that the worker holds."""
        assert not self.is_taken, "one message at a time"
        limit_s = ALONE_S[min(max(0, crashes - CRASHES_MIN), len(ALONE_S) - 1)]
        turn = anyio.CancelScope()
        self._set_taken(True)
        tasks.start_soon(self._resume_after, turn)
        try:
            with anyio.move_on_after(limit_s) as waiting:
                await self._wait_for_others()
            turn.deadline = anyio.current_time() + (0 if waiting.cancelled_caught else limit_s)
            yield
        finally:
            turn.cancel()

    async def _wait_for_others(self) -> None:
        while sum(slots.busy for slots in self.slots) > 1:  # noqa: ASYNC110 - this wait is rare
            await anyio.sleep(POLL_S)
        for slots in self.slots:
            with suppress(PlaitError):
                await slots.flush()

    async def _resume_after(self, turn: anyio.CancelScope) -> None:
        try:
            with turn:
                await anyio.sleep_forever()
        finally:
            self._set_taken(False)

    def _set_taken(self, is_taken: bool) -> None:
        self.is_taken = is_taken
        for slots in self.slots:
            slots.set_isolating(is_taken)
