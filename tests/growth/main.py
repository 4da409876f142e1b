"""Runs workloads at their full size and at a tenth of it, and compares the broker's CPU time per operation."""

from __future__ import annotations

import argparse
import sys
from importlib import import_module
from pathlib import Path
from pkgutil import iter_modules
from tempfile import TemporaryDirectory

from tests.growth import rows
from tests.growth.meter import Meter, Phase

RATIO_MAX = 1.5
RUNS_MAX = 3
"""A workload above RATIO_MAX is repeated. Noise only adds CPU time, so the lowest figure at each size counts."""
ROWS = [each.name for each in iter_modules(rows.__path__)]


def measure(name: str, share: float) -> tuple[int, dict[str, Phase]]:
    row = import_module(f"{rows.__name__}.{name}")
    size = max(1, round(row.SIZE * share))
    with TemporaryDirectory(prefix="plait-growth-") as folder, Meter(Path(folder)) as meter:
        row.run(meter, size)
        return size, meter.phases


def compare(name: str, scale: float) -> tuple[int, dict[str, tuple[Phase, Phase]]]:
    """Return the full size, and each phase's figures at a tenth of it and at the full size."""
    best: dict[str, tuple[Phase, Phase]] = {}
    for _ in range(RUNS_MAX):
        (_, tenth), (size, full) = measure(name, scale / 10), measure(name, scale)
        for phase in full:
            small, large = best.get(phase, (tenth[phase], full[phase]))
            best[phase] = cheaper(small, tenth[phase]), cheaper(large, full[phase])
        if all(growth(*pair) <= RATIO_MAX for pair in best.values()):
            break
    return size, best


def cheaper(*phases: Phase) -> Phase:
    return min(phases, key=lambda phase: phase.cost)


def growth(small: Phase, large: Phase) -> float:
    return large.cost / small.cost


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/growth", description=__doc__)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"any of: {', '.join(ROWS)} (default: all)")
    parser.add_argument("--scale", type=float, default=1, help="multiply both sizes by this")
    arguments = parser.parse_args()
    if unknown := set(arguments.rows) - set(ROWS):
        parser.error(f"unknown rows: {', '.join(sorted(unknown))}")
    print("| Workload | Size | µs at a tenth | µs at full size | Cost ratio | MiB at a tenth | MiB at full size |")
    print("|-|-:|-:|-:|-:|-:|-:|")
    failed = []
    for name in arguments.rows or ROWS:
        size, phases = compare(name, arguments.scale)
        for phase, (small, large) in phases.items():
            ratio = growth(small, large)
            failed += [phase] if ratio > RATIO_MAX else []
            cpu = f"{small.cpu_us:,.1f} | {large.cpu_us:,.1f} | {ratio:.2f}"
            print(
                f"| {phase} | {size:,} | {cpu} | {small.peak_bytes >> 20} | {large.peak_bytes >> 20} |", flush=True
            )
    if failed:
        print(f"CPU time per operation grew more than {RATIO_MAX} times: {'; '.join(failed)}", file=sys.stderr)
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
