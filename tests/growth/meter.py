"""Starts a broker for one run of a workload, and measures the calls, CPU time and memory of its phases."""

from __future__ import annotations

import time
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from plait.tools.bench.harness.process_usage import cpu_seconds
from tests.calls.counted_node import count_calls, take_calls
from tests.integration.kafka.broker import running
from tests.integration.redis.broker import RedisBroker

TIMEOUT_S = 1_200
"""Ends a wait that hangs. The cost of a restart is judged like that of any phase."""
IDLE_S, IDLE_CALLS_MAX = 0.5, 20_000
"""A broker is idle if it makes fewer calls in this time. Its timers make a few thousand."""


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
        self._empty_start_calls = self._calls_until_idle()
        return self.broker

    @contextmanager
    def phase(self, name: str, operations: int):
        self._calls_until_idle()
        before_s = cpu_seconds(self.broker.pid)
        yield
        self._record(name, operations, 0, before_s)

    def restart(self, name: str, stored: int) -> None:
        """Kill the broker, and measure its start per stored item. The calls of an empty start do not count."""
        self.broker.kill()
        self.broker.launch()
        self.broker.wait_ready(TIMEOUT_S)
        self._record(name, stored, self._empty_start_calls, 0)

    def _calls_until_idle(self) -> int:
        """Background work belongs to the phase that caused it, whenever it runs."""
        total, deadline_s = take_calls(self.broker).total(), time.monotonic() + TIMEOUT_S
        while True:
            assert time.monotonic() < deadline_s, "the broker does not become idle"
            time.sleep(IDLE_S)
            if (calls := take_calls(self.broker).total()) < IDLE_CALLS_MAX:
                return total
            total += calls

    def _record(self, name: str, operations: int, calls_before: int, before_s: float) -> None:
        calls, cpu_s = self._calls_until_idle() - calls_before, cpu_seconds(self.broker.pid) - before_s
        peak_kib = Path(f"/proc/{self.broker.pid}/status").read_text().partition("VmHWM:")[2].split()[0]
        self.phases[name] = Phase(max(1, calls) / operations, cpu_s, operations, int(peak_kib) << 10)
