"""Open and close this node's partition replicas to match the catalogue.

Catalogue changes are processed in order, and a catalogue snapshot triggers a full reconciliation. A replica that
is deleted or moved away fails its pending requests before its data is removed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

import structlog
import trio

from cluster.catalogue.machine import COORDINATOR_TOPIC, METADATA_GROUP, Catalogue, Result
from cluster.catalogue.topics import Topic
from cluster.model.commands import (
    AddNode,
    ChangeTopic,
    CreateTopic,
    Declare,
    DeleteTopic,
    Reassign,
    RegisterNode,
    RemoveNode,
    ResizeTopic,
    WentOver,
)
from cluster.model.subscription_commands import SubscriptionCommand
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.registry import Coordinators
from node.groups.registry import FOUNDER, Groups, founding_members
from node.partition.actor import Partition
from node.partition.context import PartitionContext
from node.partition.counters import Traffic
from node.partition.mailbox import NodesChanged, SubscriptionsChanged
from node.partition.publish import Publish
from node.records.delivery_options import Wish
from node.rpc.base import post
from plait.wire.errors import NotFound, NotLeader, Unavailable
from replication.group.driver import Group
from replication.runtime.actor import Promise

OPEN_SLICE = 16
"""Number of topics or partitions processed before yielding to the event loop."""
SERVED_WAIT_MS = 5_000
"""How long topic creation waits for the partitions to elect leaders."""
NEWS_MAX = 10_000
"""Maximum queued catalogue changes. Beyond this, one full reconciliation replaces the queue."""


@dataclass(slots=True)
class _Held:
    """A topic's partitions on this node."""

    topic: Topic
    partitions: dict[int, Partition]
    """The local partitions, by partition number."""
    replicas: dict[int, int]
    """The local replica ids, by partition number."""
    ready: trio.Event


class Replicas:
    """Owns the partition and coordinator replicas on this node."""

    def __init__(
        self, groups: Groups, context: PartitionContext, catalogue: Catalogue, spread: Callable[[], None]
    ) -> None:
        """`broadcast_commit` pushes catalogue changes to the followers if this node leads the catalogue."""
        self._groups = groups
        self._spread = spread
        self._context = context
        self._catalogue = catalogue
        self._held: dict[int, _Held] = {}  # by topic id
        self._by_group: dict[int, Partition] = {}
        self.placed: Callable[[int], None] = lambda group: None
        """Called with the id of a group whose assignment has changed."""
        self.coordinators = Coordinators(
            context.host,
            context.clock,
            catalogue,
            context.whereabouts,
            groups,
            lambda group, leads: self._context.standing(group, leads),
        )
        self.on_closed: Sequence[Callable[[int], None]] = ()
        """Called with each group whose topic is deleted."""
        self._news: deque[Result | None] = deque()
        self._has_news = trio.Event()
        self._changed = trio.Event()
        """Set, and replaced, when a topic was opened or closed."""
        self._logger = structlog.get_logger("plait.node")

    # Catalogue changes

    async def open_all(self) -> None:
        """Open all assigned replicas and drop deleted ones.

        In a single-node cluster, also wait until each replica is serving or fenced.
        """
        await self._compare()
        for group_id, _ in self._groups.known():
            if group_id and not self._is_in_catalogue(group_id):
                # Never delete data because metadata is missing: the catalogue may be stale.
                self._logger.warning("group is in no catalogue, its data is kept", group=group_id)
        if self._context.alone():
            for held in list(self._held.values()):
                await held.ready.wait()
            await self.coordinators.settled()

    def changed(self, result: Result | None) -> None:
        """Queue a catalogue change. None means that a snapshot has replaced the catalogue."""
        if result is None or len(self._news) >= NEWS_MAX:
            self._news.clear()
            result = None
        self._news.append(result)
        self._has_news.set()

    async def follow(self) -> None:
        """Process queued catalogue changes until cancelled."""
        while True:
            await self._has_news.wait()
            self._has_news = trio.Event()
            count = 0
            while self._news:
                await self._act(self._news.popleft())
                count += 1
                if count % OPEN_SLICE == 0:
                    await trio.lowlevel.checkpoint()

    async def _act(self, result: Result | None) -> None:
        if result is None:
            await self._compare()
            return
        value = result.value
        match result.command:
            case CreateTopic() | ResizeTopic() | ChangeTopic() if isinstance(value, Topic):
                self._spread()
                await self._open(value)
            case Reassign(group) | WentOver(group):
                if isinstance(value, Topic):
                    await self._open(value)
                self._drop_gone(group)
                self.placed(group)
            case DeleteTopic() if isinstance(value, Topic):
                self._close(value)
            case command if isinstance(command, SubscriptionCommand) and isinstance(value, Topic):
                self._subscriptions_changed(self.partitions(value.topic_id) or {})
            case RegisterNode() | AddNode() | Declare():
                self.placed(METADATA_GROUP)
                await self._nodes_changed()
            case RemoveNode():
                await self._nodes_changed()

    async def _compare(self) -> None:
        """Reconcile all local replicas with the catalogue."""
        for number, topic in enumerate(list(self._catalogue.topics())):
            if self._catalogue.topic_by_id(topic.topic_id) is not None:  # it may have been deleted since
                await self._open(topic)
            if number % OPEN_SLICE == 0:
                await trio.lowlevel.checkpoint()
        for held in list(self._held.values()):
            if self._catalogue.topic_is_deleted(held.topic.topic_id):
                self._close(held.topic)
        for group_id, replica in self._groups.known():
            if self._is_gone(group_id, replica):
                self._groups.drop(group_id, replica)
        await self._nodes_changed()
        self._subscriptions_changed(dict(enumerate(self.all_partitions())))
        for group_id in list(self._catalogue.assignments.unsettled):
            self.placed(group_id)  # resume reassignments that arrived in a snapshot

    def _is_in_catalogue(self, group_id: int) -> bool:
        return self._catalogue.partition_of(group_id) is not None

    # Topics

    def partitions(self, topic_id: int) -> Mapping[int, Partition] | None:
        """Return a topic's local partitions by number, or None if the topic is still opening or deleted."""
        held = self._held.get(topic_id)
        return held.partitions if held is not None and held.ready.is_set() else None

    def all_partitions(self) -> Iterator[Partition]:
        """Iterate over all local partitions."""
        return iter(list(self._by_group.values()))

    def by_topic(self) -> Iterator[list[Partition]]:
        """Iterate over the local partitions, grouped by topic."""
        return iter([list(held.partitions.values()) for held in self._held.values() if held.partitions])

    def partition_of(self, group_id: int) -> Partition | None:
        """Return this node's replica of a partition, or None if none is open."""
        return self._by_group.get(group_id)

    def coordinator(self, group_id: int) -> Coordinator | None:
        """Return this node's replica of a coordinator partition, if any."""
        return self.coordinators.get(group_id)

    @property
    def past(self) -> Traffic:
        """The accumulated traffic counters of closed partitions."""
        return self._context.past

    def group(self, group_id: int) -> Group | None:
        """Return the Raft group of a local partition or coordinator replica, if any."""
        partition = self._by_group.get(group_id)
        if partition is not None:
            return partition.group
        coordinator = self.coordinators.get(group_id)
        return coordinator.group if coordinator is not None else None

    def leads(self, group_id: int) -> bool:
        """Return whether this node leads the group and is ready to serve."""
        partition = self._by_group.get(group_id)
        if partition is not None:
            return partition.failure is None
        coordinator = self.coordinators.get(group_id)
        return coordinator is not None and coordinator.replica.ready

    def store(self, group_id: int, publish: Publish) -> None:
        """Validate a batch and post it to the local partition, preserving each client's publish order."""
        partition = self._by_group.get(group_id)
        question = partition.publishing.question(publish) if self.leads(group_id) and partition else None
        if partition is None or question is None:
            post(self, group_id, publish, publish.promise)
            return
        looked = self._context.inspection.look((group_id, publish.client), len(publish.batch), 0, question)
        looked.then(partial(self._looked_at, group_id, partition.group.term, publish))

    def _looked_at(self, group_id: int, term: int, publish: Publish, looked: Promise[list[Wish]]) -> None:
        """Post a validated publish, unless the term has changed: it could then overtake lost publishes.

        Validation errors are left for the partition to report. The batch may be a retry that is already stored,
        and rejecting it here would re-enter the sender's send loop.
        """
        group = self.group(group_id)
        if group is not None and group.term != term:
            publish.promise.reject(
                NotLeader(
                    "the leader's term changed during validation; nothing was done; resend the batch", leader=0
                )
            )
        else:
            publish.asked, publish.refusal = looked.value, looked.error
            post(self, group_id, publish, publish.promise)

    async def opened(self, topic: Topic) -> Mapping[int, Partition]:
        """Wait until a new topic's local partitions have a leader or have failed, and return them.

        Raises NotFound if the topic is deleted meanwhile, and Unavailable after LEADER_WAIT_MS.
        """
        while (held := self._held.get(topic.topic_id)) is None or not held.ready.is_set():
            if self._catalogue.topic_is_deleted(topic.topic_id):
                raise _deleted(topic)
            await (held.ready.wait() if held is not None else self._changed.wait())
        with trio.move_on_after(SERVED_WAIT_MS / 1_000) as limit:
            for partition in list(held.partitions.values()):
                await partition.group.led()
        if self._held.get(topic.topic_id) is not held:
            raise _deleted(topic)
        if limit.cancelled_caught:
            raise Unavailable(f"{topic.name} was created, but some partitions have no leader yet; try again")
        return held.partitions

    async def closed(self, topic: Topic) -> None:
        """Wait until this node has closed a deleted topic."""
        while topic.topic_id in self._held:
            await self._changed.wait()

    async def _open(self, topic: Topic) -> None:
        """Open or close a topic's local replicas to match their assignments, and apply its settings."""
        if topic.name == COORDINATOR_TOPIC:
            await self.coordinators.fit(topic, self._drop_gone)
            return
        held = self._held.get(topic.topic_id)
        if held is None:
            held = self._held[topic.topic_id] = _Held(topic, {}, {}, trio.Event())
        held.topic = topic
        for number, group_id in enumerate(topic.groups):
            await self._fit(held, number, group_id)
            if number % OPEN_SLICE == OPEN_SLICE - 1:
                await trio.lowlevel.checkpoint()
        self.go_by_settings(topic.topic_id)
        if not held.ready.is_set():
            if self._context.alone():  # election is immediate, so let requests wait instead of failing
                self._context.tasks.spawn(f"{topic.name}/settle", self._settle, held)
            else:
                held.ready.set()
        self._tell_change()

    @property
    def catalogue_version(self) -> int:
        """The catalogue version that this node has applied."""
        return self._catalogue.version

    def go_by_settings(self, topic_id: int | None = None) -> None:
        """Apply the catalogue's current settings to one topic's partitions, or to all if `topic_id` is None."""
        for each in (topic_id,) if topic_id is not None else tuple(self._held):
            held, topic = self._held.get(each), self._catalogue.topic_by_id(each)
            if held is not None and topic is not None:
                for partition in held.partitions.values():
                    if (partition.topic.settings, partition.topic.groups) != (topic.settings, topic.groups):
                        partition.change(topic)

    async def _fit(self, held: _Held, number: int, group_id: int) -> None:
        """Open, replace or close the local replica of one partition to match its assignment."""
        assignment = self._catalogue.assignment(group_id)
        replica = assignment.replica_on(self._groups.node_id) if assignment is not None else None
        former = held.replicas.get(number)
        if former is not None and (replica is None or replica.replica != former):
            self._take_away(held, number, group_id)
        if assignment is None or replica is None or number in held.replicas:
            return
        log = self._groups.log_of(group_id, replica.replica)
        topic = self._catalogue.topic_by_id(held.topic.topic_id)  # may have changed while opening
        assert topic is not None, "a group with an assignment must have a topic"
        partition = held.partitions[number] = Partition(self._context, topic, number, log)
        held.replicas[number] = replica.replica
        self._by_group[group_id] = partition
        eager = assignment.preferred == self._groups.node_id
        members = founding_members(assignment, replica)
        await self._groups.open(group_id, replica.replica, partition, members, eager=eager)

    def _is_gone(self, group_id: int, replica: int) -> bool:
        """Return whether the catalogue proves that a replica was removed, so its log can be deleted."""
        assignment = self._catalogue.assignment(group_id)
        if replica == FOUNDER and assignment is not None:
            replica = assignment.founder_on(self._groups.node_id)
            return replica != 0 and self._catalogue.replica_is_gone(group_id, replica)
        return self._catalogue.replica_is_gone(group_id, replica)

    def _drop_gone(self, group_id: int) -> None:
        """Delete the local data of a group's removed replicas."""
        for replica in self._groups.replicas_of(group_id):
            if self._is_gone(group_id, replica):
                self._groups.drop(group_id, replica)

    def _take_away(self, held: _Held, number: int, group_id: int) -> None:
        """Close a local replica that was moved to another node or replaced."""
        del held.replicas[number]
        del self._by_group[group_id]
        self.past.add(held.partitions[number].traffic)
        held.partitions.pop(number).close(
            NotLeader(
                f"{held.topic.name}/{number} was moved to another node; nothing was done; try again", leader=0
            )
        )
        self._groups.leave(group_id)
        self._drop_gone(group_id)

    async def _settle(self, held: _Held) -> None:
        for partition in list(held.partitions.values()):
            await partition.settled.wait()
        held.ready.set()

    def _close(self, topic: Topic) -> None:
        """Close a deleted topic: fail its pending requests, then delete its data."""
        held = self._held.pop(topic.topic_id, None)
        for partition in list(held.partitions.values()) if held is not None else ():
            state = partition.state
            for name, shared in state.shared.items():
                state.discards.delete(name, shared, state.next_offset)
            partition.report_discards()
            self.past.add(partition.traffic)
            partition.close(_deleted(topic))
        for group_id in topic.groups:
            self._by_group.pop(group_id, None)
            self._drop_gone(group_id)
            for told in self.on_closed:
                told(group_id)
        if held is not None:
            held.ready.set()  # wake the waiters, so they see the deletion
        self.coordinators.forget_topic(topic.topic_id)
        self._tell_change()

    def _tell_change(self) -> None:
        changed, self._changed = self._changed, trio.Event()
        changed.set()

    # Notifying partitions

    async def _nodes_changed(self) -> None:
        for number, partition in enumerate(self.all_partitions()):
            if partition.holds_leases and not partition.stopped:
                partition.post(NodesChanged(), always=True)
            if number % OPEN_SLICE == 0:
                await trio.lowlevel.checkpoint()

    def _subscriptions_changed(self, partitions: Mapping[int, Partition]) -> None:
        """Notify topic partitions that their subscriptions in the catalogue may have changed."""
        for partition in partitions.values():
            if partition.topic.kind == "topic" and not partition.stopped:
                partition.post(SubscriptionsChanged(), always=True)


def _deleted(topic: Topic) -> NotFound:
    return NotFound(f"{topic.name} was deleted; nothing was done")
