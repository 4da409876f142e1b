"""Generate the table of metrics."""

from __future__ import annotations

from importlib import import_module

from node.monitoring.metrics import QUEUE, SUBSCRIPTION
from node.monitoring.prometheus import PREFIX, Metric
from tests.manual.markdown import table
from tests.tidy import repository


def all_metrics() -> list[Metric]:
    """Return the node and gateway metrics, sorted by name."""
    gateways = sorted({name.split("/")[1] for name in repository.python_files("gateways") if name.count("/") > 1})
    modules = ["node.monitoring.metrics"]
    for gateway in gateways:
        if f"gateways/{gateway}/metrics.py" in repository.python_files("gateways"):
            modules.append(f"gateways.{gateway}.metrics")
    values = [value for module in modules for value in vars(import_module(module)).values()]
    found = [value for value in values if isinstance(value, Metric)] + [*QUEUE, *SUBSCRIPTION]
    assert len({metric.name for metric in found}) == len(found), "duplicate metric name"
    return sorted(found, key=lambda metric: metric.name)


def row(metric: Metric) -> tuple[str, ...]:
    return f"`{PREFIX}{metric.name}`", metric.kind, ", ".join(f"`{each}`" for each in metric.labels), metric.help


def parts() -> dict[str, str]:
    return {"metrics": table(("Metric", "Type", "Labels", "Description"), map(row, all_metrics()))}
