"""Measures how long this node waits for its CPU and its disk, and keeps a host's recent delays."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Literal

from replication.runtime.environment import NS_PER_MS

Cause = Literal["cpu", "disk", "network"]
CAUSES: tuple[Cause, ...] = ("cpu", "disk", "network")
"""In the order in which they are checked.

The CPU is first, because a process that lacks it also measures slow writes and round trips.
"""
Measure = Cause | Literal["loop"]
Delays = dict[Measure, int]
"""The delays measured during one second, in ms. A measure may be missing, as for an idle disk.

- cpu: by how much timers were late in total, beyond the time that the process spent working.
- disk: the longest wait for a WAL write.
- network: the round trip within which a majority of the hosts responds.
- loop: the longest delay of the event loop. Ordinary load causes it too, so it never makes a host count as slow.
"""

WINDOW_SECONDS = 12


class DelayMeter:
    def __init__(self, cpu_ns: Callable[[], int]) -> None:
        self._cpu_ns = cpu_ns
        self._used_ns = cpu_ns()
        self._delays: Delays = {}

    def sample(self, late_ms: int, write_ms: int | None) -> None:
        """Record how late a timer fired, and how long writes have taken since the last sample."""
        used_ns = self._cpu_ns()
        worked_ms = (used_ns - self._used_ns) // NS_PER_MS
        self._used_ns = used_ns
        waited_for_cpu_ms = max(0, late_ms - worked_ms)  # lateness that the process's own work does not explain
        self._delays["cpu"] = self._delays.get("cpu", 0) + waited_for_cpu_ms
        keep_worst(self._delays, {"loop": late_ms})
        if write_ms is not None:
            keep_worst(self._delays, {"disk": write_ms})

    def take(self) -> Delays:
        """Return the delays since the last call."""
        delays = self._delays
        self._delays = {}
        return delays


class RecentDelays:
    """A host's delays in each of the last WINDOW_SECONDS."""

    def __init__(self) -> None:
        self._seconds: deque[Delays] = deque(maxlen=WINDOW_SECONDS)

    def add(self, delays: Delays) -> None:
        self._seconds.append(delays)

    def reached_in(self, seconds: int) -> Delays:
        """Return for each measure the delay that was reached or exceeded in this many of the recent seconds.

        For example, with the delays 90, 40, 10 and 5 ms, `reached_in(2)` gives 40 ms.
        """
        ranked = self._worst_first()
        return {measure: values[seconds - 1] for measure, values in ranked.items() if len(values) >= seconds}

    def lowest(self) -> Delays:
        return {measure: values[-1] for measure, values in self._worst_first().items()}

    def _worst_first(self) -> dict[Measure, list[int]]:
        by_measure: dict[Measure, list[int]] = {}
        for delays in self._seconds:
            for measure, delay_ms in delays.items():
                by_measure.setdefault(measure, []).append(delay_ms)
        return {measure: sorted(values, reverse=True) for measure, values in by_measure.items()}


def keep_worst(delays: Delays, others: Delays) -> None:
    for measure, delay_ms in others.items():
        delays[measure] = max(delay_ms, delays.get(measure, 0))
