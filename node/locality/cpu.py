"""How much of its core each node uses."""

from __future__ import annotations

from typing import Any

from plait.wire.errors import PlaitError
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.runtime.environment import Environment
from replication.runtime.peer_messages import Message
from replication.runtime.promise import Promise, resolved

CHANNEL = "cpu-use"
"""Peer channel."""
TIMEOUT_MS = 1_000
SPARE_PERCENT = 70
"""A node that uses less of its core may take over the leadership of partitions whose clients are near it."""
OVERLOADED_PERCENT = 90
OVERLOADED_WINDOWS = 6
"""A node is overloaded after this many measuring windows in a row at OVERLOADED_PERCENT or more."""


class AskCpuUse(Message):
    """The response is CpuReport."""


class CpuReport(Message):
    percent: int
    """The share of one core that the node used in its last window."""


class CpuMeter:
    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self.sampled_ns = environment.clock.monotonic_ns()
        self._used_ns = environment.cpu_ns()

    def take_percent(self) -> int:
        """Return how much of a core this node has used since the last call."""
        now_ns = self._environment.clock.monotonic_ns()
        used_ns = self._environment.cpu_ns()
        elapsed_ns = now_ns - self.sampled_ns
        worked_ns = used_ns - self._used_ns
        self.sampled_ns = now_ns
        self._used_ns = used_ns
        return 100 * worked_ns // max(1, elapsed_ns)


class CpuUse:
    """This node's CPU use in the last measuring window, and that of its peers. homes.py calls `end_window`."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._meter = CpuMeter(peers.environment)
        self.percent = 0
        self._full_windows = 0  # how many windows in a row have reached OVERLOADED_PERCENT
        peers.serve(CHANNEL, self._serve)

    @property
    def is_overloaded(self) -> bool:
        return self._full_windows >= OVERLOADED_WINDOWS

    def end_window(self) -> None:
        self.percent = self._meter.take_percent()
        if self.percent >= OVERLOADED_PERCENT:
            self._full_windows += 1
        else:
            self._full_windows = 0

    async def has_spare(self, node: int) -> bool:
        """Ask a peer whether it has CPU to spare. A peer that does not answer has none."""
        try:
            head, _ = await self._peers.call(node, CHANNEL, AskCpuUse().to_head(), timeout_ms=TIMEOUT_MS).wait()
        except PlaitError:
            return False
        return CpuReport.from_head(head).percent < SPARE_PERCENT

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        return resolved(CpuReport(self.percent).to_response())
