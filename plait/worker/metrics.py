"""A handler's Prometheus metrics, in the default registry of `prometheus_client`, if that is installed."""

from __future__ import annotations

import os
from functools import cache
from importlib.util import find_spec
from typing import Literal, get_args

Outcome = Literal["done", "retried", "dead", "postponed", "cancelled", "interrupted"]
BUCKETS_S = (0.001, 0.005, 0.01, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 900, 3_600)


def has_prometheus() -> bool:
    return find_spec("prometheus_client") is not None


def exposition() -> tuple[str, bytes]:
    """Return the content type and the text of all metrics, also the application's own."""
    from prometheus_client import CONTENT_TYPE_LATEST, REGISTRY, CollectorRegistry, generate_latest
    from prometheus_client.multiprocess import MultiProcessCollector

    registry = REGISTRY
    if "PROMETHEUS_MULTIPROC_DIR" in os.environ:  # the library then keeps each process's values in a file
        registry = CollectorRegistry()
        MultiProcessCollector(registry)  # type: ignore[no-untyped-call]  # the library has no annotations there
    return CONTENT_TYPE_LATEST, generate_latest(registry)


class _Families:
    def __init__(self) -> None:
        from prometheus_client import Counter, Gauge, Histogram

        labels = ["handler", "source"]
        self.attempts = Counter("plait_worker_attempts", "Attempts that have ended.", [*labels, "outcome"])
        self.wait = Histogram(
            "plait_worker_wait_seconds",
            "From when a message is due to its first attempt.",
            labels,
            buckets=BUCKETS_S,
        )
        self.duration = Histogram(
            "plait_worker_duration_seconds", "How long an attempt ran.", labels, buckets=BUCKETS_S
        )
        self.running = Gauge(
            "plait_worker_running", "Attempts that are running.", labels, multiprocess_mode="livesum"
        )


_families = cache(_Families)  # a registry takes each name once


class HandlerMetrics:
    def __init__(self, handler: str, source: str) -> None:
        families = _families()
        self._attempts = {each: families.attempts.labels(handler, source, each) for each in get_args(Outcome)}
        self._wait = families.wait.labels(handler, source)
        self.duration = families.duration.labels(handler, source)
        self.running = families.running.labels(handler, source)

    def count(self, outcome: Outcome, waited_s: float | None) -> None:
        self._attempts[outcome].inc()
        if waited_s is not None and outcome not in ("postponed", "interrupted"):  # those are still waiting
            self._wait.observe(waited_s)
