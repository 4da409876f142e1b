"""A relay's Prometheus metrics, in the default registry of `prometheus_client`, if that is installed."""

from __future__ import annotations

from functools import cache
from importlib.util import find_spec


class _Families:
    def __init__(self) -> None:
        from prometheus_client import Gauge

        self.age = Gauge(
            "plait_outbox_oldest_row_age_seconds",
            "How long the oldest row has been in the outbox, or the relay has been unable to tell.",
            ["database"],
            multiprocess_mode="livemax",
        )
        self.refused = Gauge(
            "plait_outbox_refused_rows", "Rows that Plait has refused.", ["database"], multiprocess_mode="livemax"
        )


_families = cache(_Families)  # a registry takes each name once


def report(database: str, age_s: float, refused_rows: int) -> None:
    if find_spec("prometheus_client") is not None:
        _families().age.labels(database).set(age_s)
        _families().refused.labels(database).set(refused_rows)
