"""Combines the reports of a queue's or topic's partitions into one row of the overview."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from cluster.catalogue.topics import Topic
from node.broker.leader_reports import GroupReport, PartitionReport
from node.broker.overview_results import Destination, Subscription
from node.broker.stuck import explain, is_paused
from node.partition.delivery_report import DeliveryReport
from node.state.machine import QUEUE_SUBSCRIPTION

Reports = Sequence[PartitionReport | None]
"""By partition number. None stands for a partition without a report."""


def build_destination(
    topic: Topic,
    replicas: int,
    reports: Reports,
    outages: Iterable[str],
    shared: Iterable[str],
    groups: Iterable[GroupReport],
) -> Destination:
    """`outages` are the codes of the partitions without a report, and `shared` names the shared subscriptions."""
    present = [each for each in reports if each is not None]
    paused = is_paused(topic)
    codes = [*outages, *["disk_full"] * any(each.disk_full for each in present), *["paused"] * paused]
    is_queue = topic.kind == "queue"
    rows = [
        _subscription(name, "shared", reports, [each and each.shared.get(name) for each in reports], codes)
        for name in ([QUEUE_SUBSCRIPTION] if is_queue else sorted(shared))
    ]
    for group in groups:
        committed = group.offsets[topic.topic_id]
        lags = [each and _lag(each, committed.get(n, 0), group.members) for n, each in enumerate(reports)]
        rows.append(_subscription(group.name, "group" if group.members else "stream", reports, lags, codes))
    for name, report in sorted(present[0].redis.items()) if present else ():
        rows.append(_subscription(name.decode(errors="backslashreplace"), "redis", present[:1], [report], codes))
    return Destination(
        name=topic.name,
        kind=topic.kind,
        partitions=len(reports),
        replicas=replicas,
        records=sum([each.records for each in present]),
        backlog=max([each.backlog for each in rows], default=0),
        size_bytes=sum([each.size_bytes for each in present]),
        leased=sum([each.leased for each in rows]),
        delayed=max([each.delayed for each in rows], default=0),
        consumers=sum([each.consumers for each in rows]),
        published=sum([each.end for each in present]),
        consumed=sum([each.consumed for each in rows]),
        oldest_age_ms=max([each.oldest_age_ms for each in rows], default=0),
        paused=paused,
        unavailable_partitions=len(reports) - len(present),
        under_replicated_partitions=sum([each.under_replicated for each in present]),
        stuck=rows[0].stuck if is_queue else explain(codes),
        subscriptions=[] if is_queue else rows,
    )


def _lag(partition: PartitionReport, offset: int, members: int) -> DeliveryReport:
    lag = max(0, partition.end - max(offset, partition.start))
    return DeliveryReport(lag, 0, 0, members, partition.ages_ms.get(offset, 0), [])


def _subscription(
    name: str, kind: str, partitions: Reports, reports: Sequence[DeliveryReport | None], codes: list[str]
) -> Subscription:
    backlog = leased = delayed = consumers = end = age_ms = 0
    codes = list(codes)
    for partition, report in zip(partitions, reports, strict=True):
        if partition is not None and report is not None:
            end += partition.end
            backlog += report.backlog
            leased += report.leased
            delayed += report.delayed
            consumers = max(consumers, report.consumers)  # a consumer attaches to every partition
            age_ms = max(age_ms, report.oldest_age_ms)
            codes += report.stuck
    backlogs = [each.backlog if each is not None else 0 for each in reports]
    stuck = explain(codes, consumers)
    return Subscription(
        name,
        kind,
        backlog,
        leased,
        delayed,
        consumers,
        end - backlog,
        age_ms,
        backlogs,
        None not in reports,
        stuck,
    )
