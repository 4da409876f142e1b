"""`plait bench raft`: measure replication on this machine, three nodes against one."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

from cyclopts import Parameter

from plait.bench.harness.results import Measurement, print_results
from plait.bench.harness.run import create_temp_folder, select_parts, sigterm_interrupts
from plait.bench.raft.plan import PARTS
from plait.cli.common.session import usage_error
from plait.config import exit_codes


@sigterm_interrupts()
def raft(
    *,
    only: Annotated[list[str] | None, Parameter(negative="")] = None,
    rounds: int = 9,
    batches: int = 150,
    singles: int = 150,
    groups: int = 1_000,
    idle_s: float = 10.0,
    start_groups: int = 10_000,
    kills: int = 20,
    data: Path = Path("."),
    profile: Path | None = None,
    json: Annotated[bool, Parameter(negative="", show_default=False)] = False,
) -> int:
    """Benchmark Raft replication, comparing three local nodes with a single node.

    The nodes run as separate processes, and all writes are synced. A run takes several minutes.

    Parameters
    ----------
    only
        Parts to run, separated by commas: batched, single, idle, start, failover.
    rounds
        Rounds of the batched and single parts. The median is reported.
    batches
        Number of 64 KiB batches per round.
    singles
        Number of sequential single-entry proposals per round.
    groups
        Number of Raft groups in the idle part.
    idle_s
        Seconds over which idle CPU use is measured.
    start_groups
        Number of Raft groups in the start part.
    kills
        Number of leader kills in the failover part.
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
    if min(rounds, batches, singles, groups, idle_s, start_groups, kills) <= 0:
        return usage_error("sizes must be greater than 0")
    from plait.bench.raft.suite import RaftSuite, Sizes

    sizes = Sizes(rounds, batches, singles, groups, idle_s, start_groups, kills)
    folder = create_temp_folder("plait-bench-raft-", data)
    if profile is not None:
        profile.mkdir(parents=True, exist_ok=True)
    return _run_and_report(RaftSuite(folder, sizes, profile), parts, folder, json)


def _run_and_report(suite: object, parts: list[str], folder: Path, json: bool) -> int:
    """Run the suite, delete its data and print the results. Return the exit code."""
    measurements: list[Measurement] = []
    try:
        return _measure(suite, parts, measurements)
    finally:
        shutil.rmtree(folder, ignore_errors=True)
        print_results(measurements, json)


def _measure(suite: object, parts: list[str], measurements: list[Measurement]) -> int:
    """Run the selected parts, appending each result as it arrives. Return the exit code."""
    import trio

    from plait.bench.raft.processes import NodeFailed
    from plait.bench.raft.suite import RaftSuite

    assert isinstance(suite, RaftSuite), "expected a RaftSuite"

    async def measure() -> None:
        for part in PARTS:
            if part in parts:
                measurements.extend(await suite.parts[part]())

    try:
        trio.run(measure)
    except BaseException as error:  # trio wraps task errors in exception groups
        causes = list(_causes(error))
        if any(isinstance(cause, KeyboardInterrupt) for cause in causes):
            return exit_codes.INTERRUPTED
        failed = next((cause for cause in causes if isinstance(cause, NodeFailed | OSError)), None)
        if failed is None:
            raise
        exit_codes.print_error(f"the measurement failed: {failed}", multiline=True)
        return exit_codes.FAILED
    return exit_codes.DONE


def _causes(error: BaseException) -> Iterator[BaseException]:
    """Yield the leaf exceptions of nested exception groups."""
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from _causes(inner)
    else:
        yield error
