"""`plait bench`: benchmark a single broker against the project's performance targets."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Annotated, Literal

from cyclopts import App, Parameter

from plait.broker_process import BrokerFailed
from plait.cli.commands.bench.cluster import cluster
from plait.cli.commands.bench.raft import raft
from plait.cli.commands.bench.run import benchmark_run, sigterm_interrupts
from plait.cli.common.session import usage_error
from plait.common import exit_codes
from plait.tools.bench.harness.results import Measurement
from plait.tools.bench.single.suite import LoadFailed, Suite

Part = Literal["stream", "queue", "sync", "start", "backlog", "quota"]
NEED_OWN_BROKER = ("start", "backlog", "quota")

app = App(name="bench")
app.command(raft)
app.command(cluster)


@app.default
@sigterm_interrupts()
def bench(
    *,
    only: Annotated[list[Part] | None, Parameter(negative="")] = None,
    backlog: int | None = None,
    server: Annotated[str, Parameter(metavar="ADDRESS")] = "",
    data: Path = Path("."),
    scale: float = 1.0,
    profile: Path | None = None,
    json: Annotated[bool, Parameter(negative="", show_default=False)] = False,
) -> int:
    """Benchmark a broker's throughput, publish latency, startup time and memory.

    Starts a temporary broker with synced writes, and clients in another process. A run takes about a minute, or
    four with --backlog 5000000.

    Parameters
    ----------
    only
        Run only this benchmark (stream is topic throughput, sync is publish latency). Repeatable. quota runs
        only if named, and measures a user's latency while another floods the broker.
    backlog
        Also benchmark a queue with a backlog of this many 100-byte messages.
    server
        Use the running broker at HOST:PORT. Creates topics and queues named bench-* on it.
    data
        Directory for temporary data, on the disk to be measured.
    scale
        Workload multiplier. Values below 1 give a faster, less precise run.
    profile
        Directory for cProfile output of the broker and clients. Profiling slows the run.
    json
        Print JSON.
    """
    parts = list(only or ("stream", "queue", "sync", "start"))
    if backlog is not None and "backlog" not in parts:
        parts.append("backlog")
    if server and any(part in NEED_OWN_BROKER for part in parts):
        # Parts that the user asked for are refused. Default parts are only skipped.
        if only or backlog is not None:
            return usage_error("the start, backlog and quota parts start their own broker; remove --server")
        parts = [part for part in parts if part not in NEED_OWN_BROKER]
    with benchmark_run("plait-bench-", data, profile, json) as (folder, measurements):
        suite = Suite(folder, server, profile, scale)
        try:
            for part in parts:
                measurements.extend(_measure(suite, part, backlog or 5_000_000))
            suite.close()
        except (BrokerFailed, LoadFailed) as error:
            exit_codes.print_error(
                f"the measurement failed: {error}\nbroker log:\n{suite.broker_log_tail()}", multiline=True
            )
            return exit_codes.FAILED
        finally:
            suite.kill()
    return exit_codes.DONE


def _measure(suite: Suite, part: Part, backlog: int) -> Iterator[Measurement]:
    measures: dict[str, Callable[[], Iterator[Measurement]]] = {
        "stream": suite.stream,
        "queue": suite.queue,
        "sync": suite.sync,
        "start": suite.start,
        "quota": suite.quota,
        "backlog": partial(suite.backlog, backlog),
    }
    return measures[part]()
