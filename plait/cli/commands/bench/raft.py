"""`plait bench raft`: measure replication on this machine, three nodes against one."""

from __future__ import annotations

from dataclasses import astuple, dataclass
from pathlib import Path
from typing import Annotated

from cyclopts import Parameter

from plait.cli.commands.bench.run import benchmark_run, select_parts, sigterm_interrupts
from plait.cli.common.options import IN_SECONDS
from plait.cli.common.session import usage_error
from plait.common import exit_codes
from plait.tools.bench.harness.results import Measurement
from plait.tools.bench.raft.plan import PARTS, Sizes


@dataclass(frozen=True, kw_only=True)
class SizeFlags(Sizes):
    """Adds units to the durations. They are parsed here so that the measured processes do not import the CLI."""

    idle_s: Annotated[float, IN_SECONDS] = Sizes.idle_s


@sigterm_interrupts()
def raft(
    *,
    only: Annotated[list[str] | None, Parameter(negative="")] = None,
    sizes: Annotated[SizeFlags | None, Parameter(name="*")] = None,
    data: Path = Path("."),
    profile: Path | None = None,
    json: Annotated[bool, Parameter(negative="", show_default=False)] = False,
) -> int:
    """Benchmark Raft replication, comparing three local nodes with a single node.

    The nodes run as separate processes, and all writes are synced. A run takes several minutes.

    Parameters
    ----------
    only
        Benchmarks to run, separated by commas: batched (throughput), single (latency), idle, start, failover.
    data
        Directory for temporary data, on the disk to be measured.
    profile
        Directory for cProfile output of the nodes. Profiling slows the run.
    json
        Print JSON.
    """
    parts = select_parts(only, PARTS)
    if isinstance(parts, str):
        return usage_error(parts)
    sizes = sizes or SizeFlags()
    if min(astuple(sizes)) <= 0:
        return usage_error("sizes must be greater than 0")
    with benchmark_run("plait-bench-raft-", data, profile, json) as (folder, measurements):
        return _measure(folder, sizes, profile, parts, measurements)


def _measure(
    folder: Path, sizes: Sizes, profile: Path | None, parts: list[str], measurements: list[Measurement]
) -> int:
    """Run the benchmarks named in `parts`, appending results to `measurements`. Return the exit code."""
    import trio

    from plait.tools.bench.raft.processes import NodeFailed
    from plait.tools.bench.raft.suite import RaftSuite

    suite = RaftSuite(folder, sizes, profile)

    async def measure() -> None:
        for part in PARTS:
            if part in parts:
                measurements.extend(await suite.parts[part]())

    try:
        trio.run(measure)
    except BaseException as error:  # trio wraps task errors in exception groups
        causes = list(exit_codes.leaf_exceptions(error))
        if any(isinstance(cause, KeyboardInterrupt) for cause in causes):
            return exit_codes.INTERRUPTED
        failed = next((cause for cause in causes if isinstance(cause, NodeFailed | OSError)), None)
        if failed is None:
            raise
        exit_codes.print_error(f"the measurement failed: {failed}", multiline=True)
        return exit_codes.FAILED
    return exit_codes.DONE
