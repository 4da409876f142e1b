"""What test_metrics.py shares with other tests."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace

from prometheus_client.parser import text_string_to_metric_families

from node.monitoring.collector import MetricsCollector
from node.node import Node
from replication.runtime.environment import Environment
from replication.runtime.real import RealClock
from tests.manual.metrics import PREFIX

Figures = dict[tuple[str, ...], float]


def metrics_of(node: Node, clock: RealClock | None = None) -> MetricsCollector:
    environment: Environment = node._environment
    if clock is not None:
        environment = replace(environment, clock=clock)
    metrics = MetricsCollector(environment, node.health)
    metrics.node = node
    return metrics


async def figures_of(scrape: Callable[[], Awaitable[bytes]]) -> Figures:
    """(name, label values...) to value; names without prefix."""
    page = (await scrape()).decode()
    return {
        (sample.name.removeprefix(PREFIX), *sample.labels.values()): sample.value
        for family in text_string_to_metric_families(page)
        for sample in family.samples
    }
