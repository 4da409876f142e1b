"""Rates from successive overviews, and the selection and text of the rows that `plait top` shows.

A row is "stuck" if the broker reports a problem that keeps its messages from moving.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Literal

from plait.cli.common.output import format_age
from plait.cli.common.stuck import is_stuck, status_of
from plait.client.queues.admin import ClientConsumer

Row = dict[str, Any]
"""A row of `Client.overview`, with `publish_rate` and `consume_rate` per second, and `clients`."""
COLUMNS = ("name", "kind", "in/s", "out/s", "backlog", "leased", "consumers", "oldest", "status", "clients")
CLIENTS_SHOWN = 3
Sort = Literal["backlog", "in", "out", "age", "name"]
SORT_FIELDS: dict[Sort, str] = {
    "backlog": "backlog",
    "in": "publish_rate",
    "out": "consume_rate",
    "age": "oldest_age_ms",
    "name": "name",
}
_RATES = {"publish_rate": "published", "consume_rate": "acked"}
"""For each rate, the counter that it is computed from."""


class Figures:
    """The latest row of each queue, topic and subscription."""

    def __init__(self) -> None:
        self._rows: dict[tuple[str, str | None, str], Row] = {}
        """By kind, topic (for a subscription) and name."""
        self.has_rates = False

    @property
    def rows(self) -> list[Row]:
        return list(self._rows.values())

    def update(self, overview: Iterable[Row]) -> None:
        """Replace the rows, and compute each row's rates since its previous version."""
        previous = self._rows
        self._rows = {}
        for row in overview:
            if row["kind"] == "group":  # a consumer group also has a row for each topic that it reads
                continue
            # Blank a topic's consumer figures, because the rows of its subscriptions show them.
            if row["kind"] == "topic":
                row = row | dict.fromkeys(("acked", "backlog", "leased", "consumers", "oldest_age_ms"))
            key = row["kind"], row["topic"], row["name"]
            before = previous.get(key)
            # If the broker has sent the same cached figures again, keep the earlier rates.
            if before is not None and before["time_ms"] == row["time_ms"]:
                self._rows[key] = before
                continue
            if before is not None:
                self.has_rates = True
            self._rows[key] = row | {rate: _rate(before, row, total) for rate, total in _RATES.items()}


def with_clients(rows: Iterable[Row], consumers: Iterable[ClientConsumer]) -> list[Row]:
    """Add the names of the clients that consume each queue and shared subscription."""
    names: defaultdict[tuple[str, str, str], set[str]] = defaultdict(set)
    for consumer in consumers:
        if consumer.subscription:
            names["shared", consumer.source, consumer.subscription].add(consumer.client_name)
        else:
            names["queue", "", consumer.source].add(consumer.client_name)
    return [row | {"clients": sorted(names[row["kind"], row["topic"] or "", row["name"]] - {""})} for row in rows]


def columns_for(rows: Iterable[Row]) -> Sequence[str]:
    """Leave out the column of clients if none has a name."""
    return COLUMNS if any(row.get("clients") for row in rows) else COLUMNS[:-1]


def _rate(before: Row | None, row: Row, total: str) -> float | None:
    """Return how much the counter named `total` has grown per second, or None if that is unknown."""
    if before is None or before[total] is None or row[total] is None:
        return None
    count: int = row[total] - before[total]
    span_ms: int = row["time_ms"] - before["time_ms"]
    if count < 0 or span_ms <= 0:  # a counter falls after a seek, or if its queue was recreated
        return None
    return round(1_000 * count / span_ms, 2)


@dataclass
class Selection:
    text: str
    sort: Sort
    only_stuck: bool

    def apply(self, rows: Iterable[Row]) -> list[Row]:
        """Return the matching rows, in the order in which they are shown."""
        text = self.text.casefold()
        matching = [row for row in rows if text in full_name(row).casefold()]
        if self.only_stuck:
            matching = [row for row in matching if is_stuck(row["stuck"])]
        matching.sort(key=full_name)  # the next sort is stable, so names decide between equal ranks
        if self.sort != "name":
            matching.sort(key=self._rank, reverse=True)
        return matching

    def _rank(self, row: Row) -> tuple[bool, float, bool, float]:
        """Return the key for sorting in descending order.

        Rows with unknown figures come first. Then the chosen column decides, then being stuck, and then traffic.
        """
        figure = row[SORT_FIELDS[self.sort]] or 0
        traffic = (row["publish_rate"] or 0) + (row["consume_rate"] or 0)
        return _is_unknown(row), figure, is_stuck(row["stuck"]), traffic


def _is_unknown(row: Row) -> bool:
    """Return whether the broker could not report the row's figures."""
    if row["kind"] == "topic":
        return row["published"] is None
    return row["backlog"] is None


def full_name(row: Row) -> str:
    return str(row["name"] if row["topic"] is None else f"{row['topic']}/{row['name']}")


def totals(rows: Sequence[Row]) -> dict[str, Any]:
    """Sum the rows. A total backlog or lag is None if any row lacks it, and a total rate only if all rows do."""
    queues = [row for row in rows if row["kind"] == "queue"]
    subscriptions = [row for row in rows if row["topic"] is not None]

    def backlog(parts: list[Row]) -> int | None:
        if any(_is_unknown(row) for row in parts):
            return None
        return int(sum(row["backlog"] for row in parts))

    def rate(field: str) -> float | None:
        known = [row[field] for row in rows if row[field] is not None]
        return round(sum(known), 2) if known else None

    return {
        "queues": len(queues),
        "topics": len(rows) - len(queues) - len(subscriptions),
        "subscriptions": len(subscriptions),
        **{field: rate(field) for field in _RATES},
        "backlog": backlog(queues),
        "lag": backlog(subscriptions),
        "stuck": sum(1 for row in rows if is_stuck(row["stuck"])),
    }


def cells(row: Row) -> dict[str, Any]:
    """Return a row's values by column heading."""
    return {
        "name": full_name(row),
        "kind": row["kind"],
        "in/s": whole(row["publish_rate"]),
        "out/s": whole(row["consume_rate"]),
        "backlog": row["backlog"],
        "leased": row["leased"],
        "consumers": row["consumers"],
        "oldest": format_age(row["oldest_age_ms"] // 1_000) if row["oldest_age_ms"] else None,
        "status": status_of(row["stuck"], is_known=not _is_unknown(row)),
        "clients": _first_names(row.get("clients", [])),
    }


def _first_names(names: Sequence[str]) -> str | None:
    shown = ", ".join(names[:CLIENTS_SHOWN])
    return f"{shown} and {len(names) - CLIENTS_SHOWN} more" if len(names) > CLIENTS_SHOWN else shown or None


def whole(rate: float | None) -> int | None:
    """Round a rate, but not to 0 while messages move."""
    if rate is None:
        return None
    return max(1, round(rate)) if rate > 0 else 0
