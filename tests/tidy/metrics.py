"""Generate the table in docs/reference/metrics.md from the code.

Run it with scripts/metrics.
"""

from __future__ import annotations

from importlib import import_module

from node.monitoring.metrics import QUEUE, SUBSCRIPTION
from node.monitoring.prometheus import PREFIX, Metric
from tests.tidy import repository

PAGE = "docs/reference/metrics.md"
BEGIN = "<!-- metrics: made by scripts/metrics -->"
END = "<!-- end of metrics -->"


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


def row(metric: Metric) -> str:
    """Format a metric as a table row."""
    labels = ", ".join(f"`{label}`" for label in metric.labels)
    return f"| `{PREFIX}{metric.name}` | {metric.kind} | {labels} | {metric.help} |"


def updated(page: str) -> str:
    """Return the page with its table regenerated."""
    before, _, rest = page.partition(BEGIN)
    after = rest.partition(END)[2]
    head = ["| Metric | Type | Labels | Description |", "| --- | --- | --- | --- |"]
    return "\n".join([before.rstrip(), "", BEGIN, *head, *map(row, all_metrics()), END]) + (after or "\n")


def main() -> None:
    """Write the page."""
    page = repository.ROOT / PAGE
    page.write_text(updated(page.read_text(encoding="utf-8")), encoding="utf-8")


if __name__ == "__main__":
    main()
