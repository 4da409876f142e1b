"""Waits for the acks of finished jobs, with one task for each request. So a job's task ends with its handler."""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable

from plait.client.messages.leases import Settlement
from plait.worker.run import Run


class Acks:
    def __init__(
        self, confirm: Callable[[Run, Settlement], Awaitable[None]], abandon: Callable[[Run], None]
    ) -> None:
        """Each run is passed to one of the two. `abandon` gets those that remain after a cancellation."""
        self._confirm = confirm
        self._abandon = abandon
        self._runs: dict[Settlement, deque[Run]] = {}

    def confirm_later(self, run: Run, ack: Settlement) -> None:
        if ack in self._runs:
            self._runs[ack].append(run)
        else:
            self._runs[ack] = deque([run])
            run.tasks.start_soon(self._confirm_all, ack)

    async def _confirm_all(self, ack: Settlement) -> None:
        runs = self._runs[ack]
        try:
            while runs:  # more are added during the first wait
                await self._confirm(runs.popleft(), ack)
        finally:
            del self._runs[ack]
            for run in runs:
                self._abandon(run)
