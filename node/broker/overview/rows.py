"""Combines the reports of a queue's or topic's partitions into one row of the overview."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from cluster.catalogue.topics import Topic
from node.broker.overview.ack_totals import AckTotals
from node.broker.overview.leader_reports import GroupReport, PartitionReport
from node.broker.overview.results import Destination, GroupOffset, Subscription, Traffic, largest, total
from node.broker.overview.stuck import DEAD_LETTERS, UNREAD, explain, is_paused, restore_codes, with_purpose
from node.partition.delivery_report import POLLED_MS, UNACKNOWLEDGED_MS, DeliveryReport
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
    groups_complete: bool,
    time_ms: int,
    purpose: str,
    acks: AckTotals,
) -> Destination:
    """`outages` are the codes of the partitions without a report, and `shared` names the shared subscriptions.

    `purpose` is the queue's code from `DeadLetterQueues`, if it has one.
    """
    present = [each for each in reports if each is not None]
    paused = is_paused(topic)
    codes = [*outages, *["disk_full"] * any(each.disk_full for each in present), *["paused"] * paused]
    codes += [code for each in present for code in each.limits] + restore_codes(topic)
    is_queue = topic.kind == "queue"
    reported = [(n, topic.groups[n], each) for n, each in enumerate(reports) if each is not None]
    rows = []
    for name in [QUEUE_SUBSCRIPTION] if is_queue else sorted(shared):
        acked = [
            acks.advance((raft_group, "shared", name), each.acked[name], term=each.traffic.term)
            for _, raft_group, each in reported
            if each.traffic and name in each.acked
        ]
        found = [each and each.shared.get(name) for each in reports]
        rows.append(_subscription(name, "shared", reports, found, codes, acked))
    for group in groups:
        committed = group.offsets[topic.topic_id]
        lags = [each and _lag(each, committed.get(n, 0), group.members) for n, each in enumerate(reports)]
        kind = "group" if group.members else "stream"
        read = {n: min(max(committed.get(n, 0), 0), each.end) for n, _, each in reported}  # any may be committed
        acked = [acks.advance((raft, "stream", group.name), read[n], floor=r.start) for n, raft, r in reported]
        reasons = codes + _unattended(group, lags, time_ms)
        rows.append(_subscription(group.name, kind, reports, lags, reasons, acked))
    for key, report in sorted(present[0].redis.items()) if present else ():
        rows.append(_subscription(key.decode(errors="backslashreplace"), "redis", present[:1], [report], codes))
    available = len(present) == len(reports)
    # Stands for the figures of subscriptions that may exist but were not reported.
    missing: list[int | None] = [] if available and (is_queue or groups_complete) else [None]
    return Destination(
        name=topic.name,
        kind=topic.kind,
        partitions=len(reports),
        replicas=replicas,
        records=sum([each.records for each in present]) if available else None,
        backlog=largest([each.backlog for each in rows] + missing),
        size_bytes=sum([each.size_bytes for each in present]) if available else None,
        leased=total([each.leased for each in rows]) if available else None,
        delayed=largest([each.delayed for each in rows]) if available else None,
        consumers=total([each.consumers for each in rows] + missing),
        published=sum([each.end for each in present]) if available else None,
        consumed=total([each.consumed for each in rows] + missing),
        oldest_age_ms=largest([each.oldest_age_ms for each in rows] + missing),
        dead_letters=total([each.dead_letters for each in rows]) if available else None,
        paused=paused,
        unavailable_partitions=len(reports) - len(present),
        under_replicated_partitions=sum([each.under_replicated for each in present]),
        stuck=with_purpose(rows[0].stuck, purpose, rows[0].acked) if is_queue else explain(codes),
        subscriptions=[] if is_queue else rows,
        archived_bytes=sum([each.archived_bytes for each in present]),
        is_dead_letter_queue=purpose == DEAD_LETTERS,
        acked=total([each.acked for each in rows] + missing),
    )


def sum_traffic(reports: Reports) -> Traffic | None:
    found = [each.traffic for each in reports if each is not None and each.traffic is not None]
    if len(found) < len(reports):
        return None
    counts = map(sum, zip(*[each[2:] for each in found], strict=True))
    return Traffic(found[0].leader, found[0].active_consumer, *counts)


def group_offsets(topic: Topic, reports: Reports, group: GroupReport) -> list[GroupOffset]:
    committed = group.offsets[topic.topic_id]
    return [
        GroupOffset(topic.name, n, committed.get(n), each.end, _lag(each, committed.get(n, 0), 0).backlog)
        if each is not None
        else GroupOffset(topic.name, n, committed.get(n), None, None)
        for n, each in enumerate(reports)
    ]


def _lag(partition: PartitionReport, offset: int, members: int) -> DeliveryReport:
    lag = max(0, partition.end - max(offset, partition.start))
    return DeliveryReport(lag, 0, 0, members, partition.ages_ms.get(offset, 0), [])


def _unattended(group: GroupReport, lags: Sequence[DeliveryReport | None], time_ms: int) -> list[str]:
    """Return the codes for lag that nobody works on. Only its commits show a reader that joins no group."""
    ages_ms = [each.oldest_age_ms or 0 for each in lags if each is not None and each.backlog]
    if not ages_ms:
        return []
    idle_ms = min(time_ms - group.committed_ms, max(ages_ms))
    if group.members:  # one that has never committed may keep its offsets elsewhere
        return ["uncommitted"] if group.committed_ms and idle_ms >= UNACKNOWLEDGED_MS else []
    return ["no_consumers", UNREAD] if idle_ms >= POLLED_MS else ["no_members"]


def _subscription(
    name: str,
    kind: str,
    partitions: Reports,
    reports: Sequence[DeliveryReport | None],
    codes: list[str],
    acked: Sequence[int] = (),
) -> Subscription:
    """Redis groups and nodes below feature level 7 have no `acked` totals, so `consumed` stands in."""
    present = [each for each in reports if each is not None]
    consumers = max([each.consumers for each in present], default=0)  # a consumer attaches to every partition
    stuck = explain([*codes, *(code for each in present for code in each.stuck)], consumers)
    backlogs = [each.backlog if each is not None else None for each in reports]
    if len(present) < len(reports):
        return Subscription(name, kind, None, None, None, None, None, None, backlogs, False, stuck, None)
    backlog = sum([each.backlog for each in present])
    consumed = sum([each.end for each in partitions if each is not None]) - backlog
    return Subscription(
        name=name,
        kind=kind,
        backlog=backlog,
        leased=sum([each.leased for each in present]),
        delayed=sum([each.delayed for each in present]),
        consumers=consumers,
        consumed=consumed,
        oldest_age_ms=largest([each.oldest_age_ms for each in present]),
        partition_backlogs=backlogs,
        complete=True,
        stuck=stuck,
        dead_letters=sum([each.dead_letters for each in present]),
        acked=sum(acked) if len(acked) == len(reports) else consumed,
    )
