"""This node's coordinator replicas, and the mapping from subscriptions to coordinators.

A subscription's name hashes to one partition of the internal coordinator topic. Requests reach that partition's
leader through the RPCs in node/rpc/groups.py.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from cluster.catalogue.machine import COORDINATOR_TOPIC, Catalogue
from cluster.catalogue.topics import Topic
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.transaction_coordinator import Tell
from node.groups.leader_hints import Whereabouts
from node.groups.registry import Groups, founding_members
from plait.wire.errors import Unavailable
from plait.wire.partitioning import partition_for_key
from replication.group.driver import Group
from replication.runtime.actor import Host, rejected
from replication.runtime.environment import Clock


@dataclass(frozen=True, slots=True)
class _Held:
    """An open coordinator and its replica id."""

    replica: int
    coordinator: Coordinator


class Coordinators:
    """Opens and closes this node's coordinator replicas, keyed by Raft group id."""

    def __init__(
        self,
        host: Host,
        clock: Clock,
        catalogue: Catalogue,
        whereabouts: Whereabouts,
        groups: Groups,
        standing: Callable[[Group, bool], None],
    ) -> None:
        self._host = host
        self._clock = clock
        self._catalogue = catalogue
        self._whereabouts = whereabouts
        self._groups = groups
        self._standing = standing
        self._held: dict[int, _Held] = {}
        self.tell: Tell = lambda *_: rejected(Unavailable("this node is still starting; try again"))
        """Sends a transaction's commit or abort marker to a participant. Set during node startup."""

    async def fit(self, topic: Topic, drop_gone: Callable[[int], None]) -> None:
        """Open and close coordinator replicas to match the catalogue.

        `drop_removed(group)` deletes the data of the group's unassigned replicas.
        """
        for number, group_id in enumerate(topic.groups):
            assignment = self._catalogue.assignment(group_id)
            replica = assignment.replica_on(self._groups.node_id) if assignment is not None else None
            former = self._held.get(group_id)
            if former is not None and (replica is None or replica.replica != former.replica):
                del self._held[group_id]
                former.coordinator.close()
                self._groups.leave(group_id)
                drop_gone(group_id)
            if assignment is None or replica is None or group_id in self._held:
                continue
            coordinator = self._made(number)
            self._held[group_id] = _Held(replica.replica, coordinator)
            members = founding_members(assignment, replica)
            eager = assignment.preferred == self._groups.node_id
            await self._groups.open(group_id, replica.replica, coordinator.replica, members, eager=eager)

    async def settled(self) -> None:
        """Wait until every local coordinator is serving or has failed."""
        for held in list(self._held.values()):
            await held.coordinator.replica.settled.wait()

    def get(self, group_id: int) -> Coordinator | None:
        """Return this node's replica of a coordinator partition, if any."""
        held = self._held.get(group_id)
        return held.coordinator if held is not None else None

    def forget_topic(self, topic_id: int) -> None:
        """Remove a deleted topic's state from the coordinators that this node leads."""
        for held in self._held.values():
            held.coordinator.forget_topic(topic_id)

    def topics_grew(self) -> None:
        """Notify the coordinators that partitions were added to a topic."""
        for held in self._held.values():
            held.coordinator.topics_grew()

    def _made(self, number: int) -> Coordinator:
        return Coordinator(
            self._host,
            f"{COORDINATOR_TOPIC}/{number}",
            self._whereabouts.refusal,
            self._standing,
            self._clock.wall_ms,
            self._size_of,
            lambda *word: self.tell(*word),
        )

    def _size_of(self, topic_id: int) -> int | None:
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
