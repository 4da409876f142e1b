"""Starts a broker for one run of a workload, and measures the CPU time and memory of its phases."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean
from threading import Event

from plait.bench.harness.process_usage import cpu_seconds
from tests.integration.redis.broker import RedisBroker, running_broker

LOOP_INTERVAL_S = 0.05


@dataclass(frozen=True)
class Phase:
    cpu_us: float
    """The broker's CPU time per operation."""
    peak_bytes: int
    """The broker's highest resident memory so far."""
    loop_us: float
    """The CPU time of a fixed loop during the phase, which follows the drift in a virtual machine's speed."""

    @property
    def cost(self) -> float:
        """CPU time per operation, corrected for the machine's speed."""
        return max(self.cpu_us, 1e-3) / self.loop_us


def time_loop(done: Event) -> float:
    """Run a fixed loop at intervals until `done` is set, and return its mean CPU time in microseconds."""
    samples_s = []
    while True:
        last = done.wait(LOOP_INTERVAL_S)
        start_s = time.thread_time()
        _ = {number: str(number) for number in range(5_000)}
        samples_s.append(time.thread_time() - start_s)
        if last:
            return fmean(samples_s) * 1e6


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
        before_s, done = cpu_seconds(pid), Event()
        with ThreadPoolExecutor(1) as pool:
            loop = pool.submit(time_loop, done)
            try:
                yield
                cpu_us = (cpu_seconds(pid) - before_s) * 1e6 / operations
            finally:
                done.set()
        peak_kib = Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]
        self.phases[name] = Phase(cpu_us, int(peak_kib) << 10, loop.result())
