"""Recent figures of all queues, topics, subscriptions and groups, with which the console's charts open."""

from __future__ import annotations

from array import array
from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from node.broker.overview.results import Overview, stable_kind
from replication.runtime.environment import Clock
from replication.runtime.pacing import paced

if TYPE_CHECKING:
    from node.broker import Broker

INTERVAL_MS = 10_000
WATCHED_MS_PER_PARTITION = 3
"""Stretches the interval of a large cluster, so that its samples span KEPT_MS within BYTES_MAX."""
IDLE_MS_PER_PARTITION = 30
"""The same while the API is unused, and nothing else collects the overview: about 500 times the CPU cost."""
WATCHED_MS = 60_000
"""How long the API counts as used after a request."""
KEPT_MS = 30 * 60_000
BYTES_MAX = 16 << 20
KEY_BYTES = 200
"""The estimated memory of one entry of `Sample.rows`."""
FIGURES = ("published", "acked", "backlog", "leased")
UNKNOWN = -1

Key = tuple[str, ...]
"""("destination", name), ("subscription", topic, kind, name) or ("group", name), with full names."""


class Sample(NamedTuple):
    time_ms: int
    rows: dict[Key, int]
    """The index in each column. Consecutive samples share this while no name changes."""
    columns: list[array[int]]
    """One for each of FIGURES."""


class History:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._samples: deque[Sample] = deque()
        self._sampled_ns = self._watched_until_ns = 0
        self._partitions = 0

    def note_request(self) -> None:
        self._watched_until_ns = self._clock.monotonic_ns() + WATCHED_MS * 1_000_000

    async def sample_if_due(self, broker: Broker) -> None:
        """Raises PlaitError."""
        now_ns = self._clock.monotonic_ns()
        pace_ms = WATCHED_MS_PER_PARTITION if now_ns < self._watched_until_ns else IDLE_MS_PER_PARTITION
        if now_ns - self._sampled_ns >= self._partitions * pace_ms * 1_000_000:
            self._sampled_ns = now_ns
            await self.add(await broker.overview.get().wait())

    async def add(self, overview: Overview) -> None:
        figures: dict[Key, Sequence[int | None]] = {}
        async for row in paced(self._clock, overview.destinations):
            figures["destination", row.name] = row.published, row.acked, row.backlog, row.leased
            for each in row.subscriptions:
                key = subscription_key(row.name, each.kind, each.name)
                figures[key] = None, each.acked, each.backlog, each.leased
        async for group in paced(self._clock, overview.groups):
            figures["group", group.name] = None, None, group.lag, None
        self._partitions = sum(each.partitions for each in overview.destinations)
        samples, rows = self._samples, {key: index for index, key in enumerate(figures)}
        while samples and samples[-1].time_ms >= overview.time_ms:  # a cached overview, or the clock went back
            samples.pop()
        columns = [
            array("q", [_storable(each[number]) for each in figures.values()]) for number in range(len(FIGURES))
        ]
        is_same = samples and samples[-1].rows == rows
        samples.append(Sample(overview.time_ms, samples[-1].rows if is_same else rows, columns))
        while samples and (samples[0].time_ms < overview.time_ms - KEPT_MS or self.size_bytes > BYTES_MAX):
            samples.popleft()

    @property
    def size_bytes(self) -> int:
        tables = [each.rows for each in self._samples]
        keys = sum(len(rows) for before, rows in zip([None, *tables], tables, strict=False) if rows is not before)
        return keys * KEY_BYTES + sum(map(len, tables)) * len(FIGURES) * 8

    async def points(
        self, sums: dict[str, tuple[str, list[Key]]], since_ms: int = 0
    ) -> list[dict[str, int | None]]:
        """Return a point for each sample. `sums` names its fields, each the sum of one figure over some keys."""
        points, rows, indexes = [], None, {}
        for sample in [each for each in self._samples if each.time_ms >= since_ms]:
            if sample.rows is not rows:
                rows = sample.rows
                indexes = {name: [rows[key] for key in keys if key in rows] for name, (_, keys) in sums.items()}
            point: dict[str, int | None] = {"time_ms": sample.time_ms}
            for name, (figure, _) in sums.items():
                values = [*map(sample.columns[FIGURES.index(figure)].__getitem__, indexes[name])]
                point[name] = None if UNKNOWN in values else sum(values)
            if any(indexes.values()):
                points.append(point)
            await self._clock.sleep_ms(0)
        return points


def _storable(figure: int | None) -> int:
    return figure if figure is not None and 0 <= figure < 1 << 63 else UNKNOWN


def subscription_key(topic: str, kind: str, name: str) -> Key:
    """A group stays the same subscription when its last member leaves."""
    return "subscription", topic, stable_kind(kind), name
