"""`plait bench cluster`: measure a cluster of three brokers on this machine."""

from __future__ import annotations

from dataclasses import astuple, dataclass
from pathlib import Path
from typing import Annotated

from cyclopts import Parameter

from plait.cli.commands.bench.run import benchmark_run, select_parts, sigterm_interrupts
from plait.cli.common.options import IN_SECONDS
from plait.cli.common.session import usage_error
from plait.common import exit_codes
from plait.tools.bench.cluster.plan import PARTS, Sizes


@dataclass(frozen=True, kw_only=True)
class SizeFlags(Sizes):
    """`Sizes` whose durations accept units, such as 30s.

    `Sizes` itself lacks these annotations, because the measured processes import it and must not load the CLI.
    """

    join_s: Annotated[float, IN_SECONDS] = Sizes.join_s
    idle_s: Annotated[float, IN_SECONDS] = Sizes.idle_s
    scrape_s: Annotated[float, IN_SECONDS] = Sizes.scrape_s


@sigterm_interrupts()
def cluster(
    *,
    only: Annotated[list[str] | None, Parameter(negative="")] = None,
    sizes: Annotated[SizeFlags | None, Parameter(name="*")] = None,
    data: Path = Path("."),
    profile: Path | None = None,
    json: Annotated[bool, Parameter(negative="", show_default=False)] = False,
) -> int:
    """Benchmark a local cluster of three brokers with three replicas.

    Brokers and clients run as separate processes, and all writes are synced. A run takes about half an hour.

    Parameters
    ----------
    only
        Benchmarks to run, separated by commas: batched (publish throughput), through (publishing via a follower),
        failover, join (adding a node), queues (creating many), delivery (consuming from queues), scale (many idle
        queues on one node), scale-failover (the same on three nodes, one of which is killed).
    data
        Directory for temporary data, on the disk to be measured.
    profile
        Directory for cProfile output of brokers and clients. Profiling slows the run.
    json
        Print JSON.
    """
    parts = select_parts(only, PARTS)
    if isinstance(parts, str):  # an error message
        return usage_error(parts)
    sizes = sizes or SizeFlags()
    if min(astuple(sizes)) <= 0:
        return usage_error("sizes must be greater than 0")
    from plait.broker_process import BrokerFailed
    from plait.tools.bench.cluster.suite import ClusterSuite
    from plait.tools.bench.single.suite import LoadFailed

    with benchmark_run("plait-bench-cluster-", data, profile, json) as (folder, measurements):
        suite = ClusterSuite(folder, sizes, profile)
        try:
            for part in PARTS:
                if part in parts:
                    measurements.extend(suite.parts[part]())
        except (BrokerFailed, LoadFailed) as error:
            exit_codes.print_error(f"the measurement failed: {error}", multiline=True)
            return exit_codes.FAILED
    return exit_codes.DONE
