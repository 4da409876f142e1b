"""Times everyday operations on one Plait node and on the real broker. Every result is checked. Needs root."""

from __future__ import annotations

import argparse
import json
import secrets
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from tests.chaos.boxes import free_ports
from tests.compare import brokers, install, table
from tests.compare.network import isolate
from tests.compare.processes import CompareFailed, Processes, run_command

LIBRARIES = ("boto3", "celery", "confluent-kafka==2.16.2", "pika==1.5.2", "psutil", "redis")
COLUMNS = ("Operations/s", "Ratio", "Broker's CPU, µs", "Plait's syncs")


class Peer(NamedTuple):
    protocol: str
    start: Callable[[Processes, int], brokers.Cluster]
    install: Callable[[], object]


class Group(NamedTuple):
    title: str
    listener: str
    """Plait's."""
    peer: Peer | None
    suites: tuple[str, ...]
    """As MODULE:NAME. Plait requires a login from one that is named `secured`."""


RABBITMQ = Peer("amqp", brokers.rabbitmq, install.rabbitmq)
GROUPS = {
    "amqp": Group("AMQP: Plait / RabbitMQ", "amqp", RABBITMQ, ("cases_amqp:suite", "cases_amqp:secured")),
    "kafka": Group(
        "Kafka: Plait / Kafka", "kafka", Peer("kafka", brokers.kafka, install.kafka), ("cases_kafka:suite",)
    ),
    "redis": Group(
        "Redis: Plait / Redis", "redis", Peer("redis", brokers.redis, install.redis), ("cases_redis:suite",)
    ),
    "sqs": Group("SQS and SNS", "sqs", None, ("cases_sqs:suite",)),
    "sdk": Group("Plait's SDK and CLI / pika on RabbitMQ", "native", RABBITMQ, ("cases_sdk:suite",)),
}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("scripts/compare --everyday", description=__doc__)
    add = parser.add_argument
    add("--protocols", nargs="+", choices=GROUPS, default=list(GROUPS), help="default: all")
    add("--only", default="", metavar="REGEX", help="run the rows whose title matches")
    add("--held-out", action="store_true", help="run only the rows to which nothing may be tuned")
    add("--rounds", type=int, default=3, metavar="N", help="default: 3")
    add("--round-s", type=float, default=0.4, metavar="S", help="default: 0.4")
    add("--python", type=Path, metavar="FILE", help="an interpreter that has Plait and the clients")
    return parser.parse_args()


def start_plait(processes: Processes, python: Path, listener: str, is_secured: bool) -> dict[str, object]:
    (api_port,) = free_ports(1)
    flags = ["--rabbitmq-api", f"127.0.0.1:{api_port}"]
    login = {}
    if is_secured:
        password = secrets.token_hex()
        (processes.folder / "password").write_text(password)
        flags += ["--admin-password-file", "password"]
        login = {"login": ("admin", password)}
    cluster = brokers.plait(processes, 1, python, more_flags=flags)
    return _described(cluster, listener) | {"plait_ports": cluster.ports | {"rabbitmq-api": api_port}} | login


def _described(cluster: brokers.Cluster, protocol: str) -> dict[str, object]:
    """Return fields of harness.Broker."""
    folder = str(cluster.processes.folder)
    return {"pid": cluster.members[0].pid, "port": cluster.ports[protocol], "folder": folder, "plait_ports": {}}


def run_suite(python: Path, group: Group, suite: str, options: argparse.Namespace) -> Iterator[dict]:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="data-", dir=install.cache())))
        ours, theirs, clients = (
            stack.enter_context(Processes(folder / name)) for name in ("plait", "peer", "client")
        )
        sides = [start_plait(ours, python, group.listener, suite.endswith(":secured"))]
        if group.peer is not None:
            sides.append(_described(group.peer.start(theirs, 1), group.peer.protocol))
        job = {
            "suite": suite,
            "brokers": [side | {"round_s": options.round_s} for side in sides],
            "rounds": options.rounds,
            "only": options.only,
            "held_out": options.held_out,
        }
        client = clients.spawn(
            python, "client.py", json.dumps(job), cwd=Path(__file__).parent, stdout=subprocess.PIPE
        )
        yield from map(json.loads, client.stdout)
        if client.wait() != 0:
            raise clients.failure("the client failed")


def print_group(python: Path, group: Group, options: argparse.Namespace) -> int:
    """Return how many cases have failed."""
    print(table.header(group.title, *COLUMNS))
    ratios, failures = [], 0
    for suite in group.suites:
        for line in run_suite(python, group, suite, options):
            if "error" in line:
                failures += 1
                print(f"{line['title']} has failed: {line['error']}", file=sys.stderr)
                continue
            ours, *theirs = line["results"]
            ratio = [ours["rate"] / each["rate"] for each in theirs]
            ratios += ratio
            rates, cpu = (
                " / ".join(table.number(each[name]) for each in line["results"]) for name in ("rate", "broker_us")
            )
            cells = rates, "".join(map(table.number, ratio)) or "-", cpu, f"{ours['syncs']:.2f}"
            print(table.row(line["title"], *cells), flush=True)
    if ratios:
        mean, lowest = map(table.number, (statistics.geometric_mean(ratios), min(ratios)))
        print(f"\nOf {len(ratios)} ratios, the geometric mean is {mean} and the lowest {lowest}.")
    print(flush=True)
    return failures


def main() -> None:
    options = parse_options()
    groups = [GROUPS[name] for name in options.protocols]
    python = install.python_with(LIBRARIES, options.python)
    for group in groups:
        if group.peer is not None:
            group.peer.install()
    isolate()
    if failures := sum(print_group(python, group, options) for group in groups):
        raise CompareFailed(f"{failures} cases have failed")


if __name__ == "__main__":
    run_command(main)
