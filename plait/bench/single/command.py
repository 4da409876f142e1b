"""`plait bench`: benchmark a single broker against the project's performance targets."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Annotated, Literal

from cyclopts import App, Parameter

from plait.bench.cluster.command import cluster
from plait.bench.harness.broker_process import BrokerFailed
from plait.bench.harness.results import Figure, give
from plait.bench.harness.run import fresh_folder, sigterm_interrupts
from plait.bench.raft.command import raft
from plait.bench.single.suite import LoadFailed, Suite
from plait.cli.common.session import usage
from plait.config import exit_codes

Part = Literal["stream", "queue", "sync", "start", "backlog"]
NEED_OWN_BROKER = ("start", "backlog")

app = App(name="bench")
app.command(raft)
app.command(cluster)


@app.default
@sigterm_interrupts()
def bench(
    *,
    only: Annotated[list[Part] | None, Parameter(negative="")] = None,
    backlog: int | None = None,
    server: str = "",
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
        Run only this part. Repeatable.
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
        if only or backlog is not None:
            return usage("the start and backlog parts start their own broker; remove --server")
        parts = [part for part in parts if part not in NEED_OWN_BROKER]
    if profile is not None:
        profile.mkdir(parents=True, exist_ok=True)
    folder = fresh_folder("plait-bench-", data)
    suite = Suite(folder, server, profile, scale)
    figures: list[Figure] = []
    try:
        for part in parts:
            for figure in _measured(suite, part, backlog or 5_000_000):
                figures.append(figure)
        suite.close()
    except (BrokerFailed, LoadFailed) as error:
        exit_codes.complain(f"the measurement failed: {error}\nbroker log:\n{suite.broker_said()}", multiline=True)
        return exit_codes.FAILED
    finally:
        suite.kill()
        shutil.rmtree(folder, ignore_errors=True)
        give(figures, json)
    return exit_codes.DONE


def _measured(suite: Suite, part: Part, backlog: int) -> Iterator[Figure]:
    measures: dict[str, Callable[[], Iterator[Figure]]] = {
        "stream": suite.stream,
        "queue": suite.queue,
        "sync": suite.sync,
        "start": suite.start,
        "backlog": partial(suite.backlog, backlog),
    }
    return measures[part]()
