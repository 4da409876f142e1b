"""Turns the cluster overview into Prometheus samples for queues, subscriptions and consumer groups.

Incomplete figures are left out, because a backlog that is too low would silence alerts and scale consumers down.
"""

from __future__ import annotations

from heapq import nlargest

from node.broker.overview.collector import ClusterOverview
from node.broker.overview.results import Destination, Subscription, largest, stable_kind, total
from node.monitoring import metrics
from node.monitoring.collector import OTHER
from node.monitoring.prometheus import Metric, Page

ROWS_MAX = 500
"""Maximum queues with their own labels, largest backlog first. The same for subscriptions and for groups."""
OVERVIEW_WAIT_MS = 4_000
"""How long a scrape waits for new figures. It is well below Prometheus' default scrape timeout of 10 s."""

Row = tuple[tuple[str, ...], Destination | Subscription]


async def put_backlogs(page: Page, overviews: ClusterOverview) -> None:
    if (recent := await overviews.recent(OVERVIEW_WAIT_MS)) is None:
        return
    overview, age_ms = recent
    page.put(metrics.CLUSTER_AGE, age_ms / 1_000)
    queues: list[Row] = []
    subscriptions: list[Row] = []
    for each in overview.destinations:
        if each.kind == "queue" and not each.unavailable_partitions:
            queues.append(((each.name,), each))
        for found in each.subscriptions:
            if found.complete and not each.unavailable_partitions:
                # A group counts as "stream" with or without members, so that its series outlives them.
                kind = stable_kind(found.kind)
                subscriptions.append(((each.name, found.name, kind), found))
    page.put(metrics.UNAVAILABLE, sum(each.unavailable_partitions for each in overview.destinations))
    _put_rows(page, metrics.QUEUE, queues)
    _put_dead_letter_queues(page, [each for each in overview.destinations if each.is_dead_letter_queue])
    _put_rows(page, metrics.SUBSCRIPTION, subscriptions)
    for group in nlargest(ROWS_MAX, overview.groups, key=lambda group: group.lag or 0):
        _put(page, metrics.GROUP_LAG, group.lag, group.name)
        page.put(metrics.GROUP_MEMBERS, group.members, group.name)


def _put_rows(page: Page, family: metrics.BacklogMetrics, rows: list[Row]) -> None:
    other = (OTHER,) * len(family.backlog.labels)
    rows.sort(key=lambda row: (row[0] == other, -(row[1].backlog or 0)))
    shown = min(ROWS_MAX, sum(labels != other for labels, _ in rows))  # a queue can be named like the sum
    for labels, found in rows[:shown]:
        _put(page, family.backlog, found.backlog, *labels)
        _put(page, family.age, _seconds(found.oldest_age_ms), *labels)
        _put(page, family.leased, found.leased, *labels)
        _put(page, family.consumers, found.consumers, *labels)
        _put(page, family.consumed, found.consumed, *labels)
        _put(page, family.acked, found.acked, *labels)
        _put(page, family.dead_letters, found.dead_letters, *labels)
        for code in dict.fromkeys(reason.code for reason in found.stuck):
            page.put(family.stuck, 1, *labels, code)
    if rest := [found for _, found in rows[shown:]]:
        _put(page, family.backlog, total(found.backlog for found in rest), *other)
        awaited = [each for each in rest if not (isinstance(each, Destination) and each.is_dead_letter_queue)]
        _put(page, family.age, _seconds(largest(found.oldest_age_ms for found in awaited)), *other)


def _put_dead_letter_queues(page: Page, queues: list[Destination]) -> None:
    filled = [(each.name, each.backlog) for each in queues if each.backlog]
    shown = dict(nlargest(ROWS_MAX, (each for each in filled if each[0] != OTHER), key=lambda each: each[1]))
    for name, records in shown.items():
        page.put(metrics.DEAD_LETTER_QUEUE, records, name)
    if rest := sum(records for name, records in filled if name not in shown):
        page.put(metrics.DEAD_LETTER_QUEUE, rest, OTHER)


def _put(page: Page, metric: Metric, value: float | None, *labels: str) -> None:
    if value is not None:
        page.put(metric, value, *labels)


def _seconds(time_ms: int | None) -> float | None:
    return None if time_ms is None else time_ms / 1_000
