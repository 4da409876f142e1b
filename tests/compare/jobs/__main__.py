"""Compares Plait's worker with Celery, Dramatiq, Taskiq and streaQ, in alternating rounds."""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import sys
import tempfile
import uuid
from collections import defaultdict
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.chaos.cloud import profiles
from tests.compare import brokers, install, table
from tests.compare.main import started
from tests.compare.network import isolate
from tests.compare.processes import Processes, run_command

LIBRARIES = (
    "celery==5.7.0",
    "dramatiq[rabbitmq,redis]==2.2.1",
    "streaq==7.2.0",
    "taskiq==0.13.0",
    "taskiq-redis==1.2.4",
)
COLUMNS = {
    "run_per_s": "Run/s, from a backlog",
    "enqueued_per_s": "Enqueued/s, one at a time",
    "results_per_s": "Results/s, one at a time",
    "mixed_s": "Mixed jobs, s",
}


class Stack(NamedTuple):
    title: str
    module: str
    protocol: str
    """Its broker's."""
    kind: str = "sync"


STACKS = {
    "plait": Stack("Plait, sync handler", "plait_handler", "native"),
    "plait-async": Stack("Plait, async handler", "plait_handler", "native", "async"),
    "plait-task": Stack("Plait, sync task with stored results", "plait_task", "native"),
    "plait-async-task": Stack("Plait, async task with stored results", "plait_task", "native", "async"),
    "celery": Stack("Celery, RabbitMQ quorum queue", "celery_rabbitmq", "amqp"),
    "dramatiq": Stack("Dramatiq, RabbitMQ classic queue", "dramatiq_rabbitmq", "amqp"),
    "taskiq": Stack("Taskiq, Redis, with stored results", "taskiq_redis_streams", "redis", "async"),
    "streaq": Stack("streaQ, Redis, with stored results", "streaq_redis", "redis", "async"),
}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("scripts/compare --jobs", description=__doc__)
    add = parser.add_argument
    add("--stacks", nargs="+", choices=STACKS, default=list(STACKS), help="default: all")
    add("--rows", nargs="+", choices=("rates", "mixed"), default=["rates", "mixed"], help="default: both")
    add("--nodes", type=int, choices=(1, 3), default=1, help="of Plait and RabbitMQ; Redis has one (default: 1)")
    add("--rounds", type=int, default=3, metavar="N", help="default: 3")
    add("--backlog", type=int, default=5_000, metavar="N", help="jobs per round (default: 5,000)")
    add("--python", type=Path, metavar="FILE", help="an interpreter that has Plait and the other libraries")
    profiles.add_options(parser)
    return parser.parse_args()


def run_round(
    python: Path, stack: Stack, addresses: dict[str, str], folder: Path, backlog: int, row: str
) -> dict[str, float]:
    name = f"jobs_{uuid.uuid4().hex[:8]}"
    variables = {
        "JOBS_BROKER": addresses[stack.protocol],
        "JOBS_REDIS": addresses["redis"],
        "JOBS_QUEUE": name,
        "JOBS_KIND": stack.kind,
        "JOBS_FOLDER": str(folder / name),
        "C_FORCE_ROOT": "1",
    }
    with Processes(folder / name, variables) as processes:
        command = python, "client.py", stack.module, backlog, row
        client = processes.spawn(*command, cwd=Path(__file__).parent, stdout=subprocess.PIPE)
        output, _ = client.communicate()
        if client.returncode != 0:
            raise processes.failure(f"{stack.title} has failed")
    print(stack.title, output.strip(), file=sys.stderr)
    return json.loads(output)


def measure(python: Path, stacks: list[Stack], options: argparse.Namespace) -> dict[Stack, dict[str, list[float]]]:
    starts = {"native": partial(brokers.plait, python=python), "amqp": brokers.rabbitmq, "redis": brokers.redis}
    profile = profiles.chosen(options)
    figures = {stack: defaultdict(list) for stack in stacks}
    with ExitStack() as running:
        folder = Path(running.enter_context(tempfile.TemporaryDirectory(prefix="data-", dir=install.cache())))
        addresses = {}
        for protocol in sorted({"redis", *(stack.protocol for stack in stacks)}):
            cluster, _ = running.enter_context(
                started(starts[protocol], options.nodes, folder / protocol, profile)
            )
            addresses[protocol] = f"{cluster.ip}:{cluster.ports[protocol]}"
        for row in options.rows:
            for number in range(options.rounds):
                for stack in reversed(stacks) if number % 2 else stacks:
                    for name, value in run_round(python, stack, addresses, folder, options.backlog, row).items():
                        figures[stack][name].append(value)
    return figures


def report(figures: dict[Stack, dict[str, list[float]]]) -> str:
    """Each of Plait's cells also has its ratio to the best peer."""
    names = [name for name in COLUMNS if all(name in each for each in figures.values())]
    medians = {stack: {name: statistics.median(each[name]) for name in names} for stack, each in figures.items()}
    peers = [each for stack, each in medians.items() if stack.protocol != "native"]
    lines = [table.header("Stack", *(COLUMNS[name] for name in names))]
    for stack, own in medians.items():
        cells = []
        for name in names:
            cell = table.number(own[name])
            if peers and stack.protocol == "native":
                best = (min if name == "mixed_s" else max)(peer[name] for peer in peers)
                cell += f" (**{table.number(own[name] / best)}**)"
            cells.append(cell)
        lines.append(table.row(stack.title, *cells))
    return "\n".join(lines)


def main() -> None:
    options = parse_options()
    python = install.python_with(LIBRARIES, options.python)
    install.rabbitmq()
    install.redis()
    if profiles.chosen(options) != profiles.NO_DELAYS:
        isolate()
    print(report(measure(python, [STACKS[name] for name in options.stacks], options)))


if __name__ == "__main__":
    run_command(main)
