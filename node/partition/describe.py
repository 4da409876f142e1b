"""Builds the descriptions of topics, queues and subscriptions that clients see."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from cluster.catalogue.subscriptions import Subscription
from cluster.catalogue.topics import Topic
from cluster.model.subscription_settings import settings_as_given
from cluster.model.topic_settings import settings_to_mapping
from node.partition.actor import Partition
from node.state.machine import QUEUE_SUBSCRIPTION
from replication.machine.interface import Role


@dataclass(frozen=True, slots=True)
class Figures:
    """The statistics of one partition, as reported by one replica."""

    partition: dict[str, Any]
    """The partition's entry in `partitions_detail`."""
    shared: dict[str, tuple[int, int, int]] = field(default_factory=dict)
    """(backlog records, leased records, consumers) for each shared subscription."""

    def letters(self, subscription: str) -> int:
        """Return how many dead letters of a queue or shared subscription have not been moved yet."""
        if subscription == QUEUE_SUBSCRIPTION:
            return int(self.partition.get("dead_letters", 0))
        return int(self.partition.get("subscription_dead_letters", {}).get(subscription, 0))


def figures_of(partition: Partition) -> Figures:
    """Collect the statistics of a local replica."""
    state = partition.state
    consumers = partition.consumers
    shared = {
        name: (
            held.backlog_records(state.next_offset),
            held.window.leased_count + consumers.soft.records(name),
            consumers.attached(name),
        )
        for name, held in state.shared.items()
    }
    return Figures(
        {
            "partition": partition.number,
            "start": state.start_offset,
            "end": state.next_offset,
            "backlog_records": state.backlog_records(),
            "backlog_bytes": state.backlog_bytes(),
            "leased": sum(leased for _, leased, _ in shared.values()),
            "consumers": sum(consumers for _, _, consumers in shared.values()),
            "leader": partition.group.leader_node,
            "replicas": sorted(partition.group.membership.members().values()),
            "caught_up": _caught_up(partition),
            "failure": "" if partition.group.role is not Role.FENCED else _failure(partition),
            **(_subscribed(partition) if state.subscribed else {}),
            **(_letters(partition) if state.is_queue else {}),
            **_discards(partition),
        },
        shared,
    )


def _discards(partition: Partition) -> dict[str, Any]:
    counts = partition.state.discards.snapshot()
    if partition.state.is_queue:
        return {"discarded": counts.get(QUEUE_SUBSCRIPTION, {})}
    return {"subscription_discarded": counts} if counts else {}


def _discarded(partitions: Sequence[Figures], subscription: str) -> dict[str, int]:
    """Sum the discard counters of a queue or shared subscription over its partitions."""
    total: Counter[str] = Counter()
    for figures in partitions:
        total.update(figures.partition.get("discarded"))
        total.update(figures.partition.get("subscription_discarded", {}).get(subscription))
    return dict(sorted(total.items()))


def _letters(partition: Partition) -> dict[str, Any]:
    """Describe a queue's pending dead letters, which its backlog excludes, and any error that blocks them."""
    return {
        "dead_letters": partition.state.outbox.records,
        "dead_letters_problem": partition.movers.letters_problem,
    }


def _subscribed(partition: Partition) -> dict[str, Any]:
    """Describe each shared subscription's offset, records lost to retention, and pending dead letters."""
    found = partition.state.subscribed
    return {
        "subscriptions": {name: [each.shared.window.floor, each.trimmed_records] for name, each in found.items()},
        "subscription_dead_letters": {name: each.outbox.records for name, each in found.items() if each.outbox},
    }


def figures_unknown(number: int, leader: int) -> Figures:
    """Return empty statistics for an unavailable partition. `leader` is 0 if the leader is unknown."""
    nothing = dict.fromkeys(("start", "end", "backlog_records", "backlog_bytes", "leased", "consumers"), 0)
    unknown: dict[str, Any] = {"replicas": [], "caught_up": []}
    return Figures({"partition": number, **nothing, "leader": leader, **unknown, "failure": ""})


def describe_topic(topic: Topic, partitions: Sequence[Figures]) -> dict[str, Any]:
    """Describe a topic or queue with its settings and per-partition statistics."""
    return {
        "name": topic.name,
        "kind": topic.kind,
        "id": topic.topic_id,
        "partitions": len(topic.groups),
        "settings": settings_to_mapping(topic.settings),
        "partitions_detail": [figures.partition for figures in partitions],
        **({"discarded": _discarded(partitions, QUEUE_SUBSCRIPTION)} if topic.kind == "queue" else {}),
    }


def describe_subscriptions(
    partitions: Sequence[Figures],
    positions: Mapping[str, Mapping[int, int]],
    shared: Mapping[str, Subscription],
) -> list[dict[str, Any]]:
    """Describe stream subscriptions with their lag, and shared subscriptions with their backlog and settings."""
    found = [
        {
            "subscription": name,
            "kind": "stream",
            "lag_records": sum(_lag(figures.partition, stored) for figures in partitions),
            "positions": [[number, stored[number]] for number in sorted(stored)],
        }
        for name, stored in sorted(positions.items())
    ]
    queues = {name for figures in partitions for name in figures.shared if name == QUEUE_SUBSCRIPTION}
    for name in sorted({*queues, *shared}):  # use the catalogue's names: partitions may lag behind it
        held = [figures.shared[name] for figures in partitions if name in figures.shared]
        found.append(
            {
                "subscription": name,
                "kind": "shared",
                "backlog_records": sum(backlog for backlog, _, _ in held),
                "leased": sum(leased for _, leased, _ in held),
                # A consumer attaches to every partition, so the counts are not summed.
                "consumers": max((consumers for _, _, consumers in held), default=0),
                **_of_topic(partitions, shared.get(name)),
            }
        )
    return found


def _of_topic(partitions: Sequence[Figures], shared: Subscription | None) -> dict[str, Any]:
    """Return the fields that a topic's shared subscription has and a queue does not."""
    if shared is None:
        return {}
    at = [
        (figures.partition["partition"], *figures.partition["subscriptions"][shared.name])
        for figures in partitions
        if shared.name in figures.partition.get("subscriptions", {})
    ]
    return {
        "positions": [[number, floor] for number, floor, _ in at],
        "trimmed_records": sum(trimmed for _, _, trimmed in at),
        "discarded": _discarded(partitions, shared.name),
        "durable": shared.settings.durable,
        "settings": settings_as_given(shared.settings),
    }


def _lag(partition: Mapping[str, Any], stored: Mapping[int, int]) -> int:
    at: int = max(stored.get(partition["partition"], 0), partition["start"])
    end: int = partition["end"]
    return max(0, end - at)


def _failure(partition: Partition) -> str:
    return "" if partition.failure is None else partition.failure.message


def _caught_up(partition: Partition) -> list[int]:
    """Return the nodes with in-sync replicas, including the leader. The list is empty on a follower."""
    group = partition.group
    if group.role is not Role.LEADER:
        return []
    own = group.membership.members().get(group.replica, 0)
    return sorted([own, *(each.node for each in group.followers() if each.caught_up)])
