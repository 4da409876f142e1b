"""Benchmark measurements and their output as a table or JSON."""

from __future__ import annotations

import os
import platform
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec


class Measurement(msgspec.Struct, frozen=True, kw_only=True):
    """A measured value with an optional target. The field names are keys of the JSON output."""

    what: str
    measured: float
    unit: str
    target: float | None = None
    at_most: bool = False
    """Whether the target is an upper bound rather than a lower bound."""
    note: str = ""

    @property
    def ratio(self) -> float | None:
        """The result relative to the target: 1 meets it, and higher is better."""
        if not self.target or not self.measured:
            return None
        return self.target / self.measured if self.at_most else self.measured / self.target

    @property
    def reached(self) -> bool | None:
        """Whether the target is met, or None if there is no target or only the measured value is 0."""
        if self.target == 0:
            return self.measured == 0
        return None if self.ratio is None else self.ratio >= 1

    def row(self) -> dict[str, Any]:
        sign = "<=" if self.at_most else ">="
        return {
            "what": self.what,
            "target": "-" if self.target is None else f"{sign} {_short(self.target)}",
            "measured": _short(self.measured),
            "unit": self.unit,
            "ratio": "-" if self.ratio is None else f"{self.ratio:.2f}",
            "reached": self.reached,
        }


def as_json(measurements: Sequence[Measurement]) -> dict[str, Any]:
    """Build the JSON report: the measurements and a description of the machine."""
    items = [
        {**msgspec.to_builtins(measurement), "ratio": measurement.ratio, "reached": measurement.reached}
        for measurement in measurements
    ]
    return {"machine": machine(), "figures": items}


def machine() -> dict[str, Any]:
    model = next(
        (line.partition(":")[2].strip() for line in _lines("/proc/cpuinfo") if line.startswith("model name")), ""
    )
    memory_kib = next((int(line.split()[1]) for line in _lines("/proc/meminfo") if line.startswith("MemTotal")), 0)
    return {
        "processor": model or platform.machine(),
        "cores": len(os.sched_getaffinity(0)),
        "memory_gib": round(memory_kib / (1 << 20), 1),
        "kernel": platform.release(),
        "python": platform.python_version(),
    }


def _lines(path: str) -> list[str]:
    try:
        return Path(path).read_text().splitlines()
    except OSError:
        return []


def _short(value: float) -> str:
    if value >= 1000:
        return f"{value:,.0f}"
    return f"{value:.3g}" if value < 10 else f"{value:.1f}"
