"""This node's coordinator replicas, and the mapping from subscriptions to coordinators.

A subscription's name hashes to one partition of the internal coordinator topic. Requests reach that partition's
leader through the RPCs in node/rpc/consumer_groups.py.

Here a `group` is a Raft group, and a topic has one for each partition.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from cluster.catalogue.machine import COORDINATOR_TOPIC, Catalogue
from cluster.catalogue.topics import Topic
from node.clock.cluster_clock import ClockStatus
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.transaction_coordinator import SendMarker
from node.raft_groups.leader_hints import LeaderHints
from node.raft_groups.registry import GroupRegistry, initial_membership
from plait.wire.errors import Unavailable
from plait.wire.partitioning import partition_for_key
from replication.group.driver import Group
from replication.runtime.actor import ActorScheduler
from replication.runtime.environment import Clock
from replication.runtime.promise import rejected


class _OpenCoordinator(Struct, frozen=True):
    replica: int
    coordinator: Coordinator


class CoordinatorRegistry:
    """Opens and closes this node's coordinator replicas, keyed by Raft group id."""

    def __init__(
        self,
        scheduler: ActorScheduler,
        clock: Clock,
        catalogue: Catalogue,
        leader_hints: LeaderHints,
        groups: GroupRegistry,
        on_leadership: Callable[[Group, bool], None],
        clock_status: ClockStatus,
    ) -> None:
        self._scheduler = scheduler
        self._clock = clock
        self._clock_status = clock_status
        self._catalogue = catalogue
        self._leader_hints = leader_hints
        self._groups = groups
        self._on_leadership = on_leadership
        self._open: dict[int, _OpenCoordinator] = {}
        self.send_marker: SendMarker = lambda *_: rejected(Unavailable("this node is still starting; try again"))
        """Sends a transaction's commit or abort marker to a participant. Set during node startup."""

    async def reconcile(self, topic: Topic, drop_removed: Callable[[int], None]) -> None:
        """Open and close coordinator replicas to match the catalogue.

        `drop_removed(group)` deletes the data of the group's unassigned replicas.
        """
        for number, group_id in enumerate(topic.groups):
            assignment = self._catalogue.assignment(group_id)
            replica = assignment.replica_on(self._groups.node_id) if assignment is not None else None
            previous = self._open.get(group_id)
            # Close the open replica if this node no longer has one, or now has one with another replica id.
            if previous is not None and (replica is None or replica.replica != previous.replica):
                del self._open[group_id]
                previous.coordinator.close()
                self._groups.unregister(group_id)
                drop_removed(group_id)
            if assignment is None or replica is None or group_id in self._open:
                continue
            coordinator = self._create(number, group_id)
            self._open[group_id] = _OpenCoordinator(replica.replica, coordinator)
            members = initial_membership(assignment, replica)
            eager = assignment.preferred == self._groups.node_id  # the preferred leader campaigns first
            await self._groups.open(group_id, replica.replica, coordinator.replica, members, eager=eager)

    async def wait_ready(self) -> None:
        """Wait until every local coordinator is serving or has failed."""
        for entry in list(self._open.values()):
            await entry.coordinator.replica.settled.wait()

    def get(self, group_id: int) -> Coordinator | None:
        """Return this node's replica of a coordinator partition, if any."""
        entry = self._open.get(group_id)
        return entry.coordinator if entry is not None else None

    def all(self) -> list[Coordinator]:
        return [entry.coordinator for entry in self._open.values()]

    def forget_topic(self, topic_id: int) -> None:
        """Remove a deleted topic's state from the coordinators that this node leads."""
        for entry in self._open.values():
            entry.coordinator.forget_topic(topic_id)

    def on_partitions_added(self) -> None:
        for entry in self._open.values():
            entry.coordinator.on_partitions_added()

    def rewind_if_ahead(self) -> None:
        for entry in self._open.values():
            entry.coordinator.rewind_if_ahead()

    def _create(self, number: int, group_id: int) -> Coordinator:
        return Coordinator(
            self._scheduler,
            f"{COORDINATOR_TOPIC}/{number}",
            self._leader_hints.refusal,
            self._on_leadership,
            self._clock.wall_ms,
            self._partition_count,
            lambda *marker: self.send_marker(*marker),  # looked up late, because startup replaces it
            self._find_topic,
            features=lambda: self._catalogue.features,
            clock_status=self._clock_status,
            configs_of=self._catalogue.definitions.group_configs.of,
            has_same_voters=lambda other: self._voting_hosts(other) == self._voting_hosts(group_id),
        )

    def _voting_hosts(self, group_id: int) -> set[int]:
        assignment = self._catalogue.assignment(group_id)
        return set() if assignment is None else set(map(self._catalogue.host_of, assignment.voters.values()))

    def _find_topic(self, key: str | int) -> Topic | None:
        return self._catalogue.topic(key) if isinstance(key, str) else self._catalogue.topic_by_id(key)

    def _partition_count(self, topic_id: int) -> int | None:
        """Return a topic's partition count, 0 if it was deleted, or None if this node does not know it yet."""
        if self._catalogue.topic_is_deleted(topic_id):
            return 0
        topic = self._catalogue.topic_by_id(topic_id)
        return len(topic.groups) if topic is not None else None


def coordinator_groups(catalogue: Catalogue) -> tuple[int, ...]:
    """Return the Raft group ids of all coordinator partitions. Raises Unavailable if they are not known yet."""
    topic = catalogue.topic(COORDINATOR_TOPIC)
    if topic is None:
        raise Unavailable("this node does not know the cluster's catalogue yet; nothing was done; try again")
    return topic.groups


def coordinator_of(catalogue: Catalogue, subscription: str) -> int:
    """Return the Raft group that stores a subscription's offsets and consumer group. Raises Unavailable."""
    groups = coordinator_groups(catalogue)
    return groups[partition_for_key(subscription.encode("utf-8", "replace"), len(groups))]
