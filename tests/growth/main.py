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
ROWS = [each.name for each in iter_modules(rows.__path__)]


def measure(name: str, share: float) -> tuple[int, dict[str, Phase]]:
    row = import_module(f"{rows.__name__}.{name}")
    size = max(1, round(row.SIZE * share))
    with TemporaryDirectory(prefix="plait-growth-") as folder, Meter(Path(folder)) as meter:
        row.run(meter, size)
        return size, meter.phases


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/growth", description=__doc__)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"any of: {', '.join(ROWS)} (default: all)")
    parser.add_argument("--scale", type=float, default=1, help="multiply both sizes by this")
    arguments = parser.parse_args()
    if unknown := set(arguments.rows) - set(ROWS):
        parser.error(f"unknown rows: {', '.join(sorted(unknown))}")
    print("| Workload | Size | µs at a tenth | µs at full size | Ratio | MiB at a tenth | MiB at full size |")
    print("|-|-:|-:|-:|-:|-:|-:|")
    failed = []
    for name in arguments.rows or ROWS:
        (_, tenth), (size, full) = measure(name, arguments.scale / 10), measure(name, arguments.scale)
        for phase, large in full.items():
            small = tenth[phase]
            ratio = large.cpu_us / max(small.cpu_us, 1e-3)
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
