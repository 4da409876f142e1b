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
"""How often `sample_if_due` is called."""
WATCHED_MS_PER_PARTITION = 3
"""Minimum time between samples, per partition of the cluster, while the API is in use ("watched").

A large cluster is thus sampled less often, so that its samples span KEPT_MS within BYTES_MAX.
"""
IDLE_MS_PER_PARTITION = 30
"""The same minimum while the API is unused, so that sampling then takes about 1/500 of a core."""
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
    """Maps each key to its index in the columns. Consecutive samples with the same keys share one dict."""
    columns: list[array[int]]
    """One array for each of FIGURES. So `columns[0][rows[key]]` is the figure "published" of `key`."""


class History:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._samples: deque[Sample] = deque()
        self._sampled_ns = 0
        self._watched_until_ns = 0
        self._partitions = 0

    def note_request(self) -> None:
        self._watched_until_ns = self._clock.monotonic_ns() + WATCHED_MS * 1_000_000

    async def sample_if_due(self, broker: Broker) -> None:
        """Take a sample, unless the last one is too recent for a cluster of this size. Raises PlaitError."""
        now_ns = self._clock.monotonic_ns()
        pace_ms = WATCHED_MS_PER_PARTITION if now_ns < self._watched_until_ns else IDLE_MS_PER_PARTITION
        if now_ns - self._sampled_ns >= self._partitions * pace_ms * 1_000_000:
            self._sampled_ns = now_ns
            await self.add(await broker.overview.get().wait())

    async def add(self, overview: Overview) -> None:
        figures: dict[Key, Sequence[int | None]] = {}  # the values are in the order of FIGURES
        async for row in paced(self._clock, overview.destinations):
            figures["destination", row.name] = row.published, row.acked, row.backlog, row.leased
            for subscription in row.subscriptions:
                key = subscription_key(row.name, subscription.kind, subscription.name)
                figures[key] = None, subscription.acked, subscription.backlog, subscription.leased
        async for group in paced(self._clock, overview.groups):
            figures["group", group.name] = None, None, group.lag, None
        self._partitions = sum(destination.partitions for destination in overview.destinations)
        samples = self._samples
        rows = {key: index for index, key in enumerate(figures)}
        while samples and samples[-1].time_ms >= overview.time_ms:  # a cached overview, or the clock went back
            samples.pop()
        columns = [
            array("q", [_storable(values[number]) for values in figures.values()])
            for number in range(len(FIGURES))
        ]
        if samples and samples[-1].rows == rows:
            rows = samples[-1].rows  # share the dict, to save memory
        samples.append(Sample(overview.time_ms, rows, columns))
        while samples and (samples[0].time_ms < overview.time_ms - KEPT_MS or self.size_bytes > BYTES_MAX):
            samples.popleft()

    @property
    def size_bytes(self) -> int:
        size_bytes = 0
        previous_rows = None
        for sample in self._samples:
            if sample.rows is not previous_rows:  # a shared index counts once
                size_bytes += len(sample.rows) * KEY_BYTES
            size_bytes += len(sample.rows) * len(FIGURES) * 8  # each figure is a 64-bit integer
            previous_rows = sample.rows
        return size_bytes

    async def points(
        self, sums: dict[str, tuple[str, list[Key]]], since_ms: int = 0
    ) -> list[dict[str, int | None]]:
        """Return a point for each sample since `since_ms`.

        `sums` maps each field of a point to (one of FIGURES, the keys over which to sum it). For example,
        {"lag": ("backlog", [("group", "billing")])} gives points such as {"time_ms": ..., "lag": 12}.
        """
        points = []
        rows = None
        indexes = {}
        for sample in [sample for sample in self._samples if sample.time_ms >= since_ms]:
            if sample.rows is not rows:  # look up the keys again only when they have changed
                rows = sample.rows
                indexes = {name: [rows[key] for key in keys if key in rows] for name, (_, keys) in sums.items()}
            point: dict[str, int | None] = {"time_ms": sample.time_ms}
            for name, (figure, _) in sums.items():
                column = sample.columns[FIGURES.index(figure)]
                values = [column[index] for index in indexes[name]]
                point[name] = None if UNKNOWN in values else sum(values)
            if any(indexes.values()):  # leave out the samples that have none of the keys
                points.append(point)
            await self._clock.sleep_ms(0)  # let other tasks run
        return points


def _storable(figure: int | None) -> int:
    return figure if figure is not None and 0 <= figure < 1 << 63 else UNKNOWN


def subscription_key(topic: str, kind: str, name: str) -> Key:
    """Return the key of a subscription, which does not change when a group's last member leaves."""
    return "subscription", topic, stable_kind(kind), name
