"""`plait bench cluster`: measure a cluster of three brokers on this machine."""

from __future__ import annotations

import shutil
from dataclasses import astuple
from pathlib import Path
from typing import Annotated

from cyclopts import Parameter

from plait.bench.cluster.plan import PARTS, Sizes
from plait.bench.harness.results import Measurement, print_results
from plait.bench.harness.run import create_temp_folder, select_parts, sigterm_interrupts
from plait.cli.common.session import usage_error
from plait.config import exit_codes


@sigterm_interrupts()
def cluster(
    *,
    only: Annotated[list[str] | None, Parameter(negative="")] = None,
    sizes: Annotated[Sizes | None, Parameter(name="*")] = None,
    data: Path = Path("."),
    profile: Path | None = None,
    json: Annotated[bool, Parameter(negative="", show_default=False)] = False,
) -> int:
    """Benchmark a local cluster of three brokers with three replicas.

    Brokers and clients run as separate processes, and all writes are synced. A run takes about twenty minutes.

    Parameters
    ----------
    only
        Parts to run, separated by commas: batched, through (forwarding), failover, join, queues, delivery.
    data
        Directory for temporary data, on the disk to be measured.
    profile
        Directory for cProfile output of brokers and clients. Profiling slows the run.
    json
        Print JSON.
    """
    parts = select_parts(only, PARTS)
    if isinstance(parts, str):
        return usage_error(parts)
    sizes = sizes or Sizes()
    if min(astuple(sizes)) <= 0:
        return usage_error("sizes must be greater than 0")
    if profile is not None:
        profile.mkdir(parents=True, exist_ok=True)
    folder = create_temp_folder("plait-bench-cluster-", data)
    measurements: list[Measurement] = []
    try:
        return _measure(folder, sizes, profile, parts, measurements)
    finally:
        shutil.rmtree(folder, ignore_errors=True)
        print_results(measurements, json)


def _measure(
    folder: Path, sizes: Sizes, profile: Path | None, parts: list[str], measurements: list[Measurement]
) -> int:
    """Run the selected parts, appending each result as it arrives. Return the exit code."""
    from plait.bench.cluster.suite import ClusterSuite
    from plait.bench.harness.broker_process import BrokerFailed
    from plait.bench.single.suite import LoadFailed

    suite = ClusterSuite(folder, sizes, profile)
    try:
        for part in PARTS:
            if part in parts:
                measurements.extend(suite.parts[part]())
    except (BrokerFailed, LoadFailed) as error:
        exit_codes.print_error(f"the measurement failed: {error}", multiline=True)
        return exit_codes.FAILED
    return exit_codes.DONE
