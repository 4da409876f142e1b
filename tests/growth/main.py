"""Runs workloads at their full size and at a tenth of it, and compares the broker's cost per operation."""

from __future__ import annotations

import argparse
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from importlib import import_module
from pathlib import Path
from pkgutil import iter_modules
from tempfile import TemporaryDirectory

from tests.growth import rows
from tests.growth.meter import Meter, Phase

CALLS_RATIO_MAX = 1.5
CPU_RATIO_MAX = 3
"""Catches work that grows within one call, such as a search of a list. CPU time varies by up to 1.7 times."""
CPU_S_MIN = 0.1
"""A shorter phase counts as this long, because the kernel reports CPU time in steps of 10 ms."""
ROWS = [each.name for each in iter_modules(rows.__path__)]


def measure(name: str, share: float, prelude: str = "") -> tuple[int, dict[str, Phase]]:
    row = import_module(f"{rows.__name__}.{name}")
    size = max(1, round(row.SIZE * share))
    with TemporaryDirectory(prefix="plait-growth-") as folder, Meter(Path(folder), prelude) as meter:
        row.run(meter, size)
        return size, meter.phases


def measure_both(scale: float, name: str) -> tuple[int, dict[str, Phase], dict[str, Phase]]:
    """Return the size, and the phases at a tenth of it and at all of it."""
    scale = max(scale, getattr(import_module(f"{rows.__name__}.{name}"), "SCALE_MIN", 0))
    (_, tenth), (size, full) = measure(name, scale / 10), measure(name, scale)
    return size, tenth, full


def ratios(small: Phase, large: Phase) -> tuple[float, float]:
    """Return how the calls and the CPU time per operation have grown."""
    cpu = max(large.cpu_s, CPU_S_MIN) / max(small.cpu_s, CPU_S_MIN) * small.operations / large.operations
    return large.calls / small.calls, cpu


def has_grown(small: Phase, large: Phase) -> bool:
    calls, cpu = ratios(small, large)
    return calls > CALLS_RATIO_MAX or cpu > CPU_RATIO_MAX


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/growth", description=__doc__)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"any of: {', '.join(ROWS)} (default: all)")
    parser.add_argument("--scale", type=float, default=1, help="multiply both sizes by this")
    arguments = parser.parse_args()
    if unknown := set(arguments.rows) - set(ROWS):
        parser.error(f"unknown rows: {', '.join(sorted(unknown))}")
    print("| Workload | Size | Calls | Call ratio | CPU s | CPU ratio | MiB at a tenth | MiB at full size |")
    print("|-|-:|-:|-:|-:|-:|-:|-:|")
    failed = []
    with ProcessPoolExecutor() as pool:
        for size, tenth, full in pool.map(partial(measure_both, arguments.scale), arguments.rows or ROWS):
            for phase, large in full.items():
                calls, cpu = ratios(small := tenth[phase], large)
                failed += [phase] if has_grown(small, large) else []
                costs = f"{large.calls:,.1f} | {calls:.2f} | {large.cpu_s:.1f} | {cpu:.2f}"
                memory = f"{small.peak_bytes >> 20} | {large.peak_bytes >> 20}"
                print(f"| {phase} | {size:,} | {costs} | {memory} |", flush=True)
    if failed:
        print(f"The cost per operation grew with the size: {'; '.join(failed)}", file=sys.stderr)
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
