"""Starts a broker for one run of a workload, and measures the CPU time and memory of its phases."""

from __future__ import annotations

from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from plait.bench.harness.broker_process import cpu_seconds
from tests.integration.redis.broker import RedisBroker, running_broker


@dataclass(frozen=True)
class Phase:
    cpu_us: float
    """The broker's CPU time per operation."""
    peak_bytes: int
    """The broker's highest resident memory so far."""


class Meter(ExitStack):
    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.phases: dict[str, Phase] = {}
        self._folder = folder

    def start(self, *flags: str) -> RedisBroker:
        """Start one node that serves the SDK, Kafka and Redis."""
        self.broker = self.enter_context(running_broker(self._folder, *flags))
        return self.broker

    @contextmanager
    def phase(self, name: str, operations: int):
        pid = self.broker.process.pid
        before_s = cpu_seconds(pid)
        yield
        peak_kib = Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]
        self.phases[name] = Phase((cpu_seconds(pid) - before_s) * 1e6 / operations, int(peak_kib) << 10)
