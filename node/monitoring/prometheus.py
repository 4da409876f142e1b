"""Encoder for the Prometheus text exposition format 0.0.4."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import astuple, dataclass
from typing import Any, Literal

Kind = Literal["counter", "gauge"]
PREFIX = "plait_"
NAMING_LABELS = frozenset({"queue", "topic", "subscription", "group", "name"})


@dataclass(frozen=True, slots=True)
class Metric:
    """A metric definition. Counter names, and no others, end in _total."""

    name: str
    """The metric name without the "plait_" prefix. The unit comes last, as in _bytes or _seconds."""
    kind: Kind
    help: str
    labels: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        assert self.name.endswith("_total") == (self.kind == "counter"), f"{self.name} is misnamed"


class MetricsPage:
    """The values of one scrape."""

    def __init__(self) -> None:
        self._values: dict[Metric, dict[tuple[str, ...], int | float]] = {}

    def put(self, metric: Metric, value: int | float, *labels: str) -> None:
        """Set a sample. `labels` are values in the order of `metric.labels`."""
        assert len(labels) == len(metric.labels), f"{metric.name} has the labels {metric.labels}"
        self._values.setdefault(metric, {})[labels] = value

    def to_rows(self) -> list[Any]:
        """Return the metrics and their samples as plain values, for another process."""
        return [[*astuple(metric), list(samples.items())] for metric, samples in self._values.items()]

    def add_rows(self, rows: Iterable[Any], label: str, value: str) -> None:
        """Add the result of another page's `to_rows`, and give each sample the extra `label`.

        Skip a metric that this page already has without that label, such as one that describes the whole host.
        """
        for name, kind, help_text, label_names, samples in rows:
            without_label = Metric(name, kind, help_text, tuple(label_names))
            if without_label in self._values:
                continue
            with_label = Metric(name, kind, help_text, (*label_names, label))
            own_samples = self._values.setdefault(with_label, {})
            for label_values, sample in samples:
                own_samples[(*label_values, value)] = sample

    def without_names(self) -> MetricsPage:
        """Return a page without the metrics that name queues, groups, users or namespaces."""
        page = MetricsPage()
        page._values = {
            metric: samples for metric, samples in self._values.items() if NAMING_LABELS.isdisjoint(metric.labels)
        }
        return page

    def encode(self) -> bytes:
        """Encode all samples, sorted by metric name and labels."""
        lines: list[str] = []
        for metric in sorted(self._values, key=lambda metric: metric.name):
            name = PREFIX + metric.name
            lines.append(f"# HELP {name} {metric.help.translate(_IN_HELP)}")
            lines.append(f"# TYPE {name} {metric.kind}")
            for labels, value in sorted(self._values[metric].items()):
                lines.append(f"{name}{_braces(metric.labels, labels)} {value!r}")
        return ("\n".join(lines) + "\n").encode() if lines else b""


Source = Callable[[MetricsPage], None]
"""Adds samples to a scrape without blocking."""


def _braces(names: Iterable[str], values: tuple[str, ...]) -> str:
    if not values:
        return ""
    pairs = zip(names, values, strict=True)
    return "{" + ",".join(f'{name}="{value.translate(_IN_VALUE)}"' for name, value in pairs) + "}"


_IN_HELP = str.maketrans({"\\": r"\\", "\n": r"\n"})
_IN_VALUE = str.maketrans({"\\": r"\\", "\n": r"\n", '"': r"\""})
