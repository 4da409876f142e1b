"""Builds the descriptions of topics, queues and subscriptions that clients see.

Each partition reports its `PartitionStats`, and the `describe_*` functions combine them.

A *fair* subscription serves its *tenants* in turn; a record's tenant comes from its key or a header.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import Struct, field
from msgspec.structs import replace

from cluster.catalogue.subscriptions import Subscription
from cluster.catalogue.topics import Topic
from cluster.model.subscription_settings import non_default_settings
from cluster.model.topic_settings import local_retention, settings_to_mapping
from cluster.policies.settings import Overlay
from node.delivery.fairness.fair_order import BUSIEST_TENANTS
from node.partition.actor import Partition
from node.partition.counts import count_subscription
from node.partition.delivery_report import is_disk_full, report_delivery
from node.state.machine import QUEUE_SUBSCRIPTION
from replication.machine.interface import Role


class PartitionStats(Struct, frozen=True):
    """The statistics of one partition, as reported by one replica."""

    partition: dict[str, Any]
    """The partition's offsets, backlog and replicas, as shown to clients in `partitions_detail`."""
    shared: dict[str, tuple[int, int, int]] = field(default_factory=dict)
    """(backlog records, leased records, consumers) for each shared subscription."""
    stuck: dict[str, list[str]] = field(default_factory=dict)
    """Maps a shared subscription to the codes that say why its messages do not move. Only a leader reports any."""
    attended: frozenset[str] = frozenset()
    """The shared subscriptions that have a consumer or were polled recently."""

    @property
    def is_unavailable(self) -> bool:
        """Whether these are only a placeholder for a partition that has no leader."""
        # A failed replica reports a failure too, but it also lists the replicas.
        return bool(self.partition["failure"]) and not self.partition["replicas"]

    def pending_dead_letters(self, subscription: str) -> int:
        """Return how many dead letters of a queue or shared subscription have not been moved yet."""
        if subscription == QUEUE_SUBSCRIPTION:
            return int(self.partition.get("dead_letters", 0))
        return int(self.partition.get("subscription_dead_letters", {}).get(subscription, 0))


def partition_stats(partition: Partition) -> PartitionStats:
    state = partition.state
    shared = {}
    for name in state.shared:
        counts = count_subscription(partition, name)
        shared[name] = counts.backlog, counts.leased, partition.dispatcher.consumer_count(name)
    fields: dict[str, Any] = {
        "partition": partition.number,
        "start": state.start_offset,
        "end": state.next_offset,
        "backlog_records": state.backlog_records(),
        "backlog_bytes": state.backlog_bytes(),
        "leased": sum(leased for _, leased, _ in shared.values()),
        "consumers": sum(count for _, _, count in shared.values()),
        "leader": partition.group.leader_node,
        "replicas": sorted(partition.group.membership.members().values()),
        "caught_up": _caught_up(partition),
        "failure": _failure(partition) if partition.group.role is Role.FENCED else "",
    }
    if state.topic_subscriptions:
        fields |= _subscription_fields(partition)
    if state.is_queue:
        fields |= _dead_letter_fields(partition)
    fields |= _discard_fields(partition)
    if state.tier.spans or local_retention(partition.topic.settings):  # tiered storage is in use or enabled
        fields |= _tier_fields(partition)
    return PartitionStats(fields, shared)


def leader_stats(partition: Partition) -> PartitionStats:
    """Return the statistics, together with the reasons why messages are not moving."""
    stats = partition_stats(partition)
    if partition.failure is not None:  # this replica does not serve as the leader
        return stats
    if is_disk_full(partition):
        stats.partition["disk_full"] = True
    if limits := partition.limits.codes():
        stats.partition["limits"] = limits
    if tenants := _tenant_fields(partition):
        stats.partition["tenants"] = tenants
    now_ms = partition.log_time_ms(partition.scheduler.clock.monotonic_ns())
    reports = {name: report_delivery(partition, name, now_ms) for name in stats.shared}
    attended = frozenset(name for name, report in reports.items() if report.consumers)
    return replace(stats, stuck={name: report.stuck for name, report in reports.items()}, attended=attended)


def _tenant_fields(partition: Partition) -> dict[str, list[dict[str, Any]]]:
    """Describe the busiest tenants of each fair subscription."""
    tenants: dict[str, list[dict[str, Any]]] = {}
    for name, shared in partition.state.shared.items():
        if shared.fair is not None:
            tenants[name] = [
                {"tenant": load.name.decode(errors="backslashreplace"), "ready": load.ready, "leased": load.leased}
                for load in shared.fair.busiest()
            ]
            first_unread = shared.fair.backlogs.index.end
            unread = partition.state.next_offset - first_unread
            if unread > 0:  # the leader has not read the tenants of these records yet
                unread = min(unread, shared.backlog_records(partition.state.next_offset))
                tenants[name].append({"tenant": None, "ready": unread, "leased": 0})
    return tenants


def _busiest_tenants(partitions: Sequence[PartitionStats], subscription: str) -> dict[str, Any]:
    """Return the field `tenants`, summed over the partitions, or nothing if the subscription is not fair."""
    reports = [stats.partition.get("tenants", {}).get(subscription) for stats in partitions]
    if all(report is None for report in reports):
        return {}
    ready: Counter[str | None] = Counter()
    leased: Counter[str | None] = Counter()
    for report in reports:
        for load in report or ():
            ready[load["tenant"]] += load["ready"]
            leased[load["tenant"]] += load["leased"]
    busiest = (ready + leased).most_common(BUSIEST_TENANTS)
    return {"tenants": [{"tenant": name, "ready": ready[name], "leased": leased[name]} for name, _ in busiest]}


def _tier_fields(partition: Partition) -> dict[str, int]:
    state = partition.state
    return {
        "local_start": max(state.start_offset, state.tier.end),
        "local_bytes": state.backlog_bytes() - state.archived_bytes(),
        "archived_bytes": state.archived_bytes(),
    }


def _discard_fields(partition: Partition) -> dict[str, Any]:
    counts = partition.state.discards.snapshot()
    if partition.state.is_queue:
        return {"discarded": counts.get(QUEUE_SUBSCRIPTION, {})}
    return {"subscription_discarded": counts} if counts else {}


def _discarded(partitions: Sequence[PartitionStats], subscription: str) -> dict[str, int]:
    """Sum the discard counters of a queue or shared subscription over its partitions."""
    total: Counter[str] = Counter()
    for stats in partitions:
        # A queue has only the first field, and a topic at most the second. Updating with None adds nothing.
        total.update(stats.partition.get("discarded"))
        total.update(stats.partition.get("subscription_discarded", {}).get(subscription))
    return dict(sorted(total.items()))


def _dead_letter_fields(partition: Partition) -> dict[str, Any]:
    """Describe a queue's pending dead letters, which its backlog excludes, and any error that blocks them."""
    return {
        "dead_letters": partition.state.outbox.records,
        "dead_letters_problem": partition.movers.dead_letter_problem,
    }


def _subscription_fields(partition: Partition) -> dict[str, Any]:
    """Describe each shared subscription's lowest unsettled offset, losses to retention, and dead letters."""
    subscriptions = partition.state.topic_subscriptions
    return {
        "subscriptions": {
            name: [subscribed.shared.window.floor, subscribed.trimmed_records]
            for name, subscribed in subscriptions.items()
        },
        "subscription_dead_letters": {
            name: subscribed.outbox.records for name, subscribed in subscriptions.items() if subscribed.outbox
        },
    }


def empty_stats(number: int, leader: int) -> PartitionStats:
    """Return empty statistics for an unavailable partition. `leader` is 0 if the leader is unknown."""
    zeros = dict.fromkeys(("start", "end", "backlog_records", "backlog_bytes", "leased", "consumers"), 0)
    unknown: dict[str, Any] = {"replicas": [], "caught_up": []}
    return PartitionStats({"partition": number, **zeros, "leader": leader, **unknown, "failure": ""})


def unavailable_stats(number: int) -> PartitionStats:
    return PartitionStats(empty_stats(number, leader=0).partition | {"failure": _left_out_text([number])})


def _left_out_text(numbers: list[int]) -> str:
    return f"left out of the figures, for lack of a leader: partition {', '.join(map(str, numbers))}"


def describe_topic(topic: Topic, partitions: Sequence[PartitionStats]) -> dict[str, Any]:
    description: dict[str, Any] = {
        "name": topic.name,
        "kind": topic.kind,
        "id": topic.topic_id,
        "partitions": len(topic.groups),
        "settings": settings_to_mapping(topic.settings),
        "partitions_detail": [stats.partition for stats in partitions],
    }
    if topic.kind == "queue":
        description["discarded"] = _discarded(partitions, QUEUE_SUBSCRIPTION)
    description |= _busiest_tenants(partitions, QUEUE_SUBSCRIPTION)
    if topic.overlay:
        description |= _policies(topic.overlay)
    return description


def _policies(overlay: Overlay) -> dict[str, Any]:
    """Describe the policies that override a topic's declared settings."""
    names = {"policy": overlay.policies.policy, "operator_policy": overlay.policies.operator_policy}
    return {
        **{field: name for field, name in names.items() if name},
        "setting_sources": overlay.sources,
        "declared_settings": {name: getattr(overlay.declared, name) for name in overlay.sources},
    }


def describe_subscriptions(
    partitions: Sequence[PartitionStats],
    positions: Mapping[str, Mapping[int, int]],
    lags: Mapping[str, Mapping[int, int]],
    shared: Mapping[str, Subscription],
) -> list[dict[str, Any]]:
    """Describe stream subscriptions with their lag, and shared subscriptions with their backlog and settings.

    If a partition is out of service, the figures are incomplete and each subscription has its `failure`.

    A stream subscription reads in order, like a Kafka consumer group. `positions` has its committed offsets, by
    subscription and then by partition. `lags` has the leaders' counts in the same form.
    """
    descriptions: list[dict[str, Any]] = [
        {
            "subscription": name,
            "kind": "stream",
            "lag_records": sum(lags[name].values()),
            "positions": [[number, offsets[number]] for number in sorted(offsets)],
        }
        for name, offsets in sorted(positions.items())
    ]
    names = set(shared)  # the catalogue's names, because partitions may lag behind it
    if any(QUEUE_SUBSCRIPTION in stats.shared for stats in partitions):
        names.add(QUEUE_SUBSCRIPTION)
    for name in sorted(names):
        counts = [stats.shared[name] for stats in partitions if name in stats.shared]
        descriptions.append(
            {
                "subscription": name,
                "kind": "shared",
                "backlog_records": sum(backlog for backlog, _, _ in counts),
                "leased": sum(leased for _, leased, _ in counts),
                # A consumer attaches to every partition, so the counts are not summed.
                "consumers": max((consumers for _, _, consumers in counts), default=0),
                **_topic_subscription_fields(partitions, shared.get(name)),
            }
        )
    failure = _failure_fields(partitions)
    return [description | failure for description in descriptions]


def _failure_fields(partitions: Sequence[PartitionStats]) -> dict[str, Any]:
    """Describe the partitions that are out of service.

    `failure` is the first error that a replica reports. If there is none, it lists the leaderless partitions.
    """
    fields: dict[str, Any] = {}
    for stats in partitions:
        if stats.partition["failure"] and not stats.is_unavailable:
            fields["failure"] = stats.partition["failure"]
            break
    left_out = [stats.partition["partition"] for stats in partitions if stats.is_unavailable]
    if left_out:
        fields.setdefault("failure", _left_out_text(left_out))
        fields["unavailable"] = left_out
    return fields


def _topic_subscription_fields(
    partitions: Sequence[PartitionStats], subscription: Subscription | None
) -> dict[str, Any]:
    """Return the fields that a topic's shared subscription has and a queue does not."""
    if subscription is None:
        return {}
    positions = []
    trimmed_records = 0  # lost to retention
    for stats in partitions:
        reported = stats.partition.get("subscriptions", {})  # from `_subscription_fields`
        if subscription.name in reported:
            lowest_unsettled_offset, trimmed = reported[subscription.name]
            positions.append([stats.partition["partition"], lowest_unsettled_offset])
            trimmed_records += trimmed
    return {
        "positions": positions,
        "trimmed_records": trimmed_records,
        "discarded": _discarded(partitions, subscription.name),
        **_busiest_tenants(partitions, subscription.name),
        "durable": subscription.settings.durable,
        "settings": non_default_settings(subscription.settings),
    }


def _failure(partition: Partition) -> str:
    return "" if partition.failure is None else partition.failure.message


def _caught_up(partition: Partition) -> list[int]:
    """Return the nodes with in-sync replicas, including the leader. The list is empty on a follower."""
    group = partition.group
    if group.role is not Role.LEADER:
        return []
    own_node = group.membership.members().get(group.replica, 0)
    return sorted([own_node, *(follower.node for follower in group.followers() if follower.caught_up)])
