"""Generate the README's figures from the benchmark results and the demo."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from tests.manual.benchmarks import RESULTS, everyday, results, summary
from tests.manual.markdown import tables_in
from tests.tidy.repository import text_of

MOCK = "moto"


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


def lowest(rates_by_network: dict[str, Rates]) -> str:
    """Describe the lowest ratio to any peer but the mock."""
    rate, workload, peer, network = min(
        (rate, workload, peer, network)
        for network, rates in rates_by_network.items()
        for peer in rates.keys() - {MOCK}
        for (workload, _), rate in rates[peer].items()
    )
    return f'{rate.shown}, for "{workload}" against {peer} {network}'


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
        "lowest": lowest({"on loopback": rates, "across zones": read_rates(results("Zones"))}),
        "counts": f"{len(rabbitmq)} loopback rates compared with RabbitMQ, Plait's is higher in {higher} "
        f"and lower in {lower}",
        "memory": span([row["Idle MB per node"] for row in empty], 0),
        "start": span([row["Start time, s"] for row in empty if row["Nodes"] == "1"], 1),
    }
