"""Waits for the acks of finished jobs, with one task for each request. So a job's task ends with its handler."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from plait.client.messages.leases import Settlement
from plait.worker.run import Run


class Acks:
    def __init__(self, confirm: Callable[[Run, Settlement], Awaitable[None]]) -> None:
        self._confirm = confirm
        self._runs: dict[Settlement, list[Run]] = {}

    def confirm_later(self, run: Run, ack: Settlement) -> None:
        if ack in self._runs:
            self._runs[ack].append(run)
        else:
            self._runs[ack] = [run]
            run.tasks.start_soon(self._confirm_all, ack)

    async def _confirm_all(self, ack: Settlement) -> None:
        try:
            for run in self._runs[ack]:  # the list grows during the first wait
                await self._confirm(run, ack)
        finally:
            del self._runs[ack]
