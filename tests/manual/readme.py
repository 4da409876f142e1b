"""Generate the README's figures from the benchmark results and the demo."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from tests.manual.benchmarks import RESULTS, everyday, results, summary
from tests.manual.markdown import table, tables_in
from tests.tidy.repository import text_of

REPLICATED_REDIS = "Redis with replicas"
CHOSEN_IN_ZONES = {
    "RabbitMQ": [("AMQP, 50 in flight", 3), ("AMQP, consume and ack, prefetch 1", 3)],
    "Kafka": [
        ("Kafka client, produce one at a time, `flush.messages=1`", 3),
        ("Kafka Streams, exactly once, a record in each commit, `flush.messages=1`", 3),
    ],
    "NATS": [],
    REPLICATED_REDIS: [("XADD, 50 connections, settled", 3)],
    "ElasticMQ": [],
    "Redis": [],
}
CHOSEN_ON_LOOPBACK = {
    "RabbitMQ": [("AMQP, confirm and ack, 500 in flight", 3)],
    "Kafka": [],
    "ElasticMQ": [],
    "Redis": [],
}
"""The workloads and node counts shown beside each peer's lowest ratio. moto is left out, because it is a mock."""
SINGLE_PROCESS_PEERS = ("ElasticMQ", "Redis")
LABELS = {
    "1 connection": "Single publishes from one connection, with the SDK",
    "50 connections, one queue": "Single publishes from 50 connections to one queue, with the SDK",
    "50 connections, 50 queues": "Single publishes from 50 connections to 50 queues, with the SDK",
    "The same; only Plait awaits each ack's sync": "Publish, deliver and ack; only Plait awaits each ack's sync",
    "The same with `plait.Worker`": "Publish, deliver and ack, with `plait.Worker`",
    "AMQP, confirm and ack, 500 in flight": "AMQP publish and consume, 500 in flight",
}
"""Names for the workloads that are unclear outside their table."""


class Rate(NamedTuple):
    """Plait's rate divided by a peer's, with the lowest and highest round."""

    ratio: float
    low: float
    high: float
    shown: str


Rates = dict[str, dict[tuple[str, int], Rate]]
"""By peer, and then by workload and node count."""


def rows_under(title: str, page: str) -> Iterator[tuple[str, dict[str, str]]]:
    """For the tables whose first title begins with `title`, yield that title and each row by column."""
    for titles, rows in tables_in(page):
        if titles[0].startswith(title):
            yield from ((titles[0], dict(zip(titles, row, strict=True))) for row in rows)


def number(text: str) -> float:
    return float(text.replace(",", ""))


def peer_in(title: str) -> str:
    """Return "Redis with replicas" for "Plait / Redis 8.8.0 with replicas"."""
    _, _, name, _version, *setup = title.split()
    return " ".join([name, *setup])


def read_rates(page: str) -> Rates:
    rates: Rates = {}
    for title, row in rows_under("Plait / ", page):
        if row["Rate ratio"] != "-":
            found = re.fullmatch(r"\*\*(.+)\*\* \((.+) to (.+)\)", row["Rate ratio"])
            assert found, f"{RESULTS}: {row[title]} needs a ratio with its range, not {row['Rate ratio']}"
            of_peer = rates.setdefault(peer_in(title), {})
            of_peer[row[title], int(row["Nodes"])] = Rate(*map(number, found.groups()), found[1])
    return rates


def describe_peer(peer: str, workload: str) -> str:
    if peer in ("Redis", REPLICATED_REDIS, "NATS") or "flush.messages" in workload:
        return f"{peer}, syncing"
    return peer if peer == "RabbitMQ" or ", consume," in workload else f"{peer}, which does not sync"


def performance(in_zones: Rates, on_loopback: Rates) -> str:
    rows = [("Zones", *row) for row in headlines(in_zones, CHOSEN_IN_ZONES)]
    rows += [("Loopback", *row) for row in headlines(on_loopback, CHOSEN_ON_LOOPBACK)]
    titles = ("Network", "Workload", "Peer", "Nodes, Plait / peer", "Plait's rate ÷ the peer's")
    return table(titles, rows, numeric_columns=2)


def zone_rates() -> Rates:
    return read_rates(results("Zones"))


def headlines(rates: Rates, chosen_by_peer: dict[str, list[tuple[str, int]]]) -> list[tuple[str, ...]]:
    rows = []
    for peer, chosen in chosen_by_peer.items():
        lowest = min(rates[peer], key=rates[peer].__getitem__)
        for workload, nodes in dict.fromkeys([*chosen, lowest]):
            rate = rates[peer][workload, nodes]
            label = re.sub(r"\bX[A-Z]+", r"`\g<0>`", LABELS.get(workload, workload))
            sizes = f"{nodes} / {1 if peer in SINGLE_PROCESS_PEERS else nodes}"
            ratio = f"{rate.shown}, a tie" if rate.low <= 1 <= rate.high else rate.shown
            rows.append((label, describe_peer(peer, workload), sizes, ratio))
    return rows


def span(pairs: Sequence[str], digits: int) -> str:
    """Format the range of Plait's figures in cells such as "74 / 150"."""
    values = [number(pair.partition(" / ")[0]) for pair in pairs]
    return " to ".join(dict.fromkeys(f"{value:,.{digits}f}" for value in (min(values), max(values))))


def demo_events() -> int:
    (rounds,) = re.findall(r'"--rounds",\s+type=int,\s+default=(\d+)', text_of("examples/demo.py"))
    return int(rounds) * len(text_of("examples/data/earthquakes.ndjson").splitlines())


def parts() -> dict[str, str]:
    page = results("Loopback")
    rates = read_rates(page)
    rabbitmq = rates["RabbitMQ"].values()
    higher, lower = sum(rate.low > 1 for rate in rabbitmq), sum(rate.high < 1 for rate in rabbitmq)
    empty = [row for _, row in rows_under("Empty cluster", page)]
    return {
        "events": f"{demo_events():,}",
        "jobs": summary("Job stacks"),
        "everyday": everyday("Everyday operations"),
        "performance": performance(zone_rates(), rates),
        "counts": f"{len(rabbitmq)} loopback rates compared with RabbitMQ, Plait's is higher in {higher} "
        f"and lower in {lower}",
        "memory": span([row["Idle MB per node"] for row in empty], 0),
        "start": span([row["Start time, s"] for row in empty if row["Nodes"] == "1"], 1),
    }
