"""Helpers for benchmark commands: temporary data, output, SIGTERM handling and --only parsing."""

from __future__ import annotations

import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from cyclopts import CycloptsError

from plait.cli.common.output import print_json, print_table
from plait.tools.bench.harness.results import Measurement, as_json

COLUMNS = ("what", "target", "measured", "unit", "ratio", "reached")


@contextmanager
def benchmark_run(
    prefix: str, data: Path, profiles: Path | None, json: bool
) -> Iterator[tuple[Path, list[Measurement]]]:
    """Yield a temporary directory inside `data` and a list of results, which is printed even after a failure."""
    if sys.platform != "linux":
        raise CycloptsError(msg="plait bench needs Linux, because it reads memory and CPU use from /proc")
    if profiles is not None:
        profiles.mkdir(parents=True, exist_ok=True)
    data.mkdir(parents=True, exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix=prefix, dir=data))
    measurements: list[Measurement] = []
    try:
        yield folder, measurements
    finally:
        shutil.rmtree(folder, ignore_errors=True)
        print_results(measurements, json)


def print_results(measurements: Sequence[Measurement], json: bool) -> None:
    """Print the measurements, if any, as JSON or as a table with notes."""
    if measurements and json:
        print_json(as_json(measurements))
    elif measurements:
        print_table([measurement.row() for measurement in measurements], COLUMNS)
        for measurement in measurements:
            if measurement.note:
                print(f"  {measurement.what}: {measurement.note}")


@contextmanager
def sigterm_interrupts() -> Iterator[None]:
    """Treat SIGTERM like Ctrl-C, so that brokers and temporary data are cleaned up."""
    before = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)


def select_parts(only: Sequence[str] | None, parts: Sequence[str]) -> list[str] | str:
    """Return the benchmark names selected by --only (all by default), or an error message."""
    selected = [part for given in only or [",".join(parts)] for part in given.split(",") if part]
    unknown = [part for part in selected if part not in parts]
    if unknown or not selected:
        return (
            f"--only: {', '.join(unknown) or 'an empty list'} cannot be measured; choose from {', '.join(parts)}"
        )
    return selected
