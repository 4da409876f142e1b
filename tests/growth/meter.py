"""Starts a broker for one run of a workload, and measures the calls, CPU time and memory of its phases."""

from __future__ import annotations

from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from plait.bench.harness.process_usage import cpu_seconds
from tests.calls.counted_node import count_calls, take_calls
from tests.integration.kafka.broker import running
from tests.integration.redis.broker import RedisBroker

RESTART_TIMEOUT_S = 1_200
"""Ends a restart that hangs. Its cost is judged like that of any phase."""


@dataclass(frozen=True)
class Phase:
    calls: float
    """The broker's calls of Python and C functions per operation, in all threads."""
    cpu_s: float
    """The broker's CPU time in the whole phase, including that of counting."""
    operations: int
    peak_bytes: int
    """The broker's highest resident memory so far."""


class Meter(ExitStack):
    def __init__(self, folder: Path, prelude: str = "") -> None:
        """The broker runs the Python statements in `prelude` first."""
        super().__init__()
        self.phases: dict[str, Phase] = {}
        self._folder, self._prelude = folder, prelude

    def start(self, *flags: str) -> RedisBroker:
        """Start one node that serves the SDK, Kafka and Redis."""
        self.broker = RedisBroker(self._folder, *flags)
        count_calls(self.broker, everything=True, prelude=self._prelude)
        self.enter_context(running(self.broker))
        self._empty_start = take_calls(self.broker).total(), cpu_seconds(self.broker.pid)
        return self.broker

    @contextmanager
    def phase(self, name: str, operations: int):
        take_calls(self.broker)
        before_s = cpu_seconds(self.broker.pid)
        yield
        self._record(name, operations, 0, before_s)

    def restart(self, name: str, stored: int) -> None:
        """Kill the broker, and measure what its start costs beyond an empty one, per stored item."""
        self.broker.kill()
        self.broker.launch()
        self.broker.wait_ready(RESTART_TIMEOUT_S)
        self._record(name, stored, *self._empty_start)

    def _record(self, name: str, operations: int, calls_before: int, before_s: float) -> None:
        cpu_s, calls = cpu_seconds(self.broker.pid) - before_s, take_calls(self.broker).total() - calls_before
        peak_kib = Path(f"/proc/{self.broker.pid}/status").read_text().partition("VmHWM:")[2].split()[0]
        self.phases[name] = Phase(max(1, calls) / operations, max(0, cpu_s), operations, int(peak_kib) << 10)
