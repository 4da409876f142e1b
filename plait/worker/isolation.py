"""Runs a message that keeps crashing its worker alone in the process, so that no other gets the blame.

The broker counts a crash against a message only if the connection held no other.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import anyio

from plait.wire.errors import PlaitError
from plait.worker.slots import Slots

CRASHES_MIN = 2
"""After one crash, such as a kill during a deploy, the messages run as usual."""
POLL_S = 0.05


class Isolation:
    def __init__(self) -> None:
        self.slots: list[Slots] = []
        """Those of all handlers."""
        self.is_taken = False

    @asynccontextmanager
    async def alone(self) -> AsyncIterator[None]:
        """Pause all consumers, and wait until the caller's message is the only one that the worker holds."""
        assert not self.is_taken, "one message at a time"
        self.is_taken = True
        try:
            for slots in self.slots:
                slots.set_isolating(True)
            while sum(slots.running for slots in self.slots) > 1:  # noqa: ASYNC110 - this wait is rare
                await anyio.sleep(POLL_S)
            for slots in self.slots:
                with suppress(PlaitError):
                    await slots.flush()
            yield
        finally:
            self.is_taken = False
            for slots in self.slots:
                slots.set_isolating(False)
