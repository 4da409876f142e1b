"""Measure publish latency beside a slow host and other disturbances, on Plait, Kafka and RabbitMQ. Needs root."""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tests.chaos.cloud import profiles
from tests.compare import brokers, install
from tests.compare.hosts import running_cloud
from tests.compare.network import isolate
from tests.compare.plan import PEERS
from tests.compare.processes import CompareFailed, Processes, run_command
from tests.compare.slow_hosts.destinations import Queues, Topics
from tests.compare.slow_hosts.loads import flood
from tests.compare.slow_hosts.operators import KafkaOperator, Operator, PlaitOperator, RabbitOperator
from tests.compare.slow_hosts.rows import HEAVY, LIGHT, ROWS, Bench

NODES = 3
PROFILE = profiles.Profile(round_trip_ms=1.5, sync_ms=5)
WARM_UP_IN_FLIGHT = 48
"""Few, so that the broker handles many small requests, as in the rows."""
FAILED = "failed"


@dataclass(frozen=True)
class Subject:
    title: str
    destinations: Callable[[brokers.Cluster], Topics | Queues]
    operator: Callable[[brokers.Cluster], Operator]
    warm_up_s: float = 0


SUBJECTS = {
    "plait": Subject("Plait, Kafka client", Topics, PlaitOperator),
    "kafka": Subject(PEERS["kafka"].title, Topics, KafkaOperator, warm_up_s=120),
    "plait-amqp": Subject("Plait, AMQP client", Queues, PlaitOperator),
    "rabbitmq": Subject(PEERS["rabbitmq"].title, Queues, RabbitOperator, warm_up_s=10),
}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("scripts/compare --slow-hosts", description=__doc__)
    add = parser.add_argument
    add("--rows", nargs="+", choices=ROWS, default=list(ROWS), help="default: all")
    add("--brokers", nargs="+", choices=SUBJECTS, default=list(SUBJECTS), help="default: all")
    add("--python", type=Path, metavar="FILE", help="an interpreter with Plait installed (default: build a wheel)")
    add("--steady-minutes", type=profiles.positive, default=10, metavar="N", help="default: 10")
    add("--scale", type=profiles.positive, default=1, metavar="F", help="0.1 makes a trial a tenth as long")
    profiles.add_options(parser)
    options = parser.parse_args()
    options.profile = profiles.chosen(options, PROFILE)
    if options.python and not options.python.is_file():
        parser.error(f"--python must be a file, got {options.python.absolute()}")
    chosen = set(options.brokers)
    options.rows = [name for name, row in ROWS.items() if name in options.rows and chosen & set(row.brokers)]
    if not options.rows:
        parser.error(f"none of these rows applies to {', '.join(options.brokers)}")
    return options


def installed(broker: str, python: Path | None) -> Callable[..., brokers.Cluster]:
    """Return the function that starts the broker."""
    if broker in PEERS:
        PEERS[broker].install()
        return PEERS[broker].start
    if python is None:
        base_python = install.base_python()
        python = install.venv(base_python, install.wheel(base_python))
    return partial(brokers.plait, python=python.absolute())


@contextmanager
def warm_bench(
    subject: Subject, start: Callable[..., brokers.Cluster], options: argparse.Namespace
) -> Iterator[Bench]:
    with (
        tempfile.TemporaryDirectory(prefix="data-", dir=install.cache()) as folder,
        running_cloud(Path(folder, "hosts"), NODES + 1, options.profile) as cloud,
        Processes(Path(folder, "brokers")) as processes,
    ):
        cluster = start(processes, NODES, hosts=cloud)
        destinations = subject.destinations(cluster)
        if subject.warm_up_s:
            destinations.create("warm-up")
            for rate in (HEAVY, LIGHT):
                duration_s = subject.warm_up_s * options.scale / 2
                flood(destinations.connector("warm-up"), rate.size_bytes, WARM_UP_IN_FLIGHT, duration_s)
            destinations.delete("warm-up")
        yield Bench(cluster, destinations, subject.operator(cluster), options.scale, options.steady_minutes)


def measure(broker: str, start: Callable[..., brokers.Cluster], options: argparse.Namespace) -> dict[str, str]:
    """Return a broker's cells by row.

    A peer keeps its warm cluster. Plait gets a new one for each row, which is quicker than waiting for a host
    that was slow to lead again.
    """
    cells = {}
    bench = None
    with ExitStack() as stack:
        for name in options.rows:
            if broker not in ROWS[name].brokers:
                continue
            began_s = time.monotonic()
            try:
                bench = bench or stack.enter_context(warm_bench(SUBJECTS[broker], start, options))
                os.sync()
                cells[name] = ROWS[name].measure(bench)
            except Exception:  # the other rows of a long run are still worth having
                traceback.print_exc()
                cells[name] = FAILED
            print(f"{broker}, {name}: {cells[name]} [{time.monotonic() - began_s:.0f} s]", file=sys.stderr)
            if broker not in PEERS or cells[name] == FAILED:
                stack.close()
                bench = None
    return cells


def main() -> None:
    options = parse_options()
    starts = {broker: installed(broker, options.python) for broker in options.brokers}
    isolate()
    columns = [measure(broker, start, options) for broker, start in starts.items()]
    if options.scale != 1:
        print(f"A trial at {options.scale:g} times the durations and partitions.\n")
    titles = [SUBJECTS[broker].title for broker in starts]
    print(f"| {options.profile} | {' | '.join(titles)} |")
    print("|-|" + "-|" * len(titles))
    for name in options.rows:
        cells = [column.get(name, "-") for column in columns]
        print(f"| {ROWS[name].title} | {' | '.join(cells)} |")
    if any(FAILED in column.values() for column in columns):
        raise CompareFailed("some rows failed; their errors are above")


if __name__ == "__main__":
    run_command(main)
