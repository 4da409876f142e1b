"""A broker process that can be killed and started again."""

from __future__ import annotations

import signal
from pathlib import Path

import anyio

from plait.broker_process import BrokerProcess
from tests.integration.clusters import free_port

READY_LIMIT_S = 20.0
"""Timeout for the broker to start."""


class Broker:
    """A broker process that can be killed and started again on the same address and data."""

    def __init__(self, folder: Path) -> None:
        self._broker = BrokerProcess(folder, port=(port := free_port()))
        self.address = f"127.0.0.1:{port}"

    async def start(self) -> None:
        self._broker.launch()
        await anyio.to_thread.run_sync(self._broker.wait_ready, READY_LIMIT_S)
        assert self._broker.address == self.address

    def kill(self) -> None:
        self._broker.kill()
        self._broker.check_log()

    async def restart(self, how: signal.Signals) -> None:
        """End it with that signal, and start it again."""
        self._broker.process.send_signal(how)
        await anyio.to_thread.run_sync(self._broker.process.wait)
        await self.start()
