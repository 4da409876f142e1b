"""Mutants of subscriptions, consumer groups and filters."""

from __future__ import annotations

from cluster.consumer_groups.membership import GroupMembership
from node.coordinator.offsets import OffsetStore
from node.partition.consuming.filter_scan import FilterScanner
from node.records import filtering
from node.state.subscriptions import TopicSubscription
from tests.sim.raft.mutants.mutant import Layer, Mutant, edit

MUTANTS = (
    Mutant(
        "subscription id not in the snapshot",
        (),
        "Which subscription it is gets lost with a snapshot: the next leader begins it anew.",
        (edit(TopicSubscription.restored, ("cls(subscription_id,", "cls(0,")),),
        Layer.QUEUES,
        workload="leases",
    ),
    Mutant(
        "resumed subscription skips a message",
        (),
        "Whoever goes on where a subscription was committed misses the next message.",
        (edit(OffsetStore.store, ("if offset >= 0:", "if offset >= 0 and (offset := offset + 1):")),),
        Layer.BROKERS,
    ),
    Mutant(
        "partition reassigned before it is released",
        (),
        "A member of a group is given a partition that another one still reads.",
        (
            edit(
                GroupMembership._grant,
                (
                    "if topic_partition not in group.owners and topic_partition in group.targets",
                    "if topic_partition in group.targets "
                    "and group.owners.get(topic_partition) != group.targets[topic_partition]",
                ),
            ),
        ),
        Layer.BROKERS,
    ),
    Mutant(
        "filter applied per batch",
        (),
        "Whoever wants some of the messages is given all those of a batch that has one.",
        (edit(filtering.find_matches, ("if matcher.matches(record):", "if True:")),),
        Layer.QUEUES,
        workload="transactions",
    ),
    Mutant(
        "filter drops matching messages",
        (),
        "A subscription with a filter passes over messages that it wants.",
        (
            edit(
                FilterScanner._scan,
                ("extend(unmatched, max(low, first), high)", "extend(unmatched, max(low, first), high + 1)"),
            ),
        ),
        Layer.QUEUES,
        workload="transactions",
    ),
)
