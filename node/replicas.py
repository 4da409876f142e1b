"""Open and close this node's partition replicas to match the catalogue.

Catalogue changes are processed in order, and a catalogue snapshot triggers a full reconciliation. A replica that
is deleted or moved away fails its pending requests before its data is removed.

Rule: a replica's data is deleted only if the catalogue proves that the replica was removed (`_is_removed`). A
replica that is merely unknown is kept, because the local catalogue may be stale. A misplaced replica
(node/metadata/misplaced.py) is deleted only after a copy has been kept.

A topic has one Raft group for each partition (`topic.groups`). `partition.failure` is None exactly while the local
replica leads and serves. To start faster, a single node with many queues leaves the empty ones *unopened* until
they are used.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial

import structlog
import trio
from msgspec import Struct

from cluster.catalogue.machine import COORDINATOR_TOPIC, METADATA_GROUP, Catalogue, Result
from cluster.catalogue.redis_keys import STRINGS_TOPIC
from cluster.catalogue.topics import Topic
from cluster.model.commands import (
    AddNode,
    ChangeTopic,
    CompleteReassignment,
    CreateTopic,
    DeleteTopic,
    FinishRestore,
    Reassign,
    RegisterNode,
    RemoveNode,
    ResizeTopic,
    SetLiveness,
)
from cluster.model.definition_commands import (
    ChangeClusterSettings,
    CreateVirtualHost,
    DeletePolicy,
    DeleteVirtualHost,
    PutPolicies,
    PutPolicy,
    PutVirtualHost,
)
from cluster.model.features import LEVEL_11
from cluster.model.redis_key_commands import MoveStrings
from cluster.model.subscription_commands import SubscriptionCommand
from cluster.model.topic_settings import ends_with_node
from cluster.placement.leaders import choose_leader
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.registry import CoordinatorRegistry
from node.locality.traffic import BYTES_PER_REQUEST, Traffic, is_kafka_client
from node.partition.actor import Partition
from node.partition.context import PartitionContext
from node.partition.counters import TrafficCounters
from node.partition.idle_queue import is_empty, may_idle
from node.partition.mailbox import NodesChanged, SubscriptionsChanged
from node.partition.placement import Placement
from node.partition.publish import Publish
from node.raft_groups.command_replica import CommandReplica
from node.raft_groups.registry import INITIAL_REPLICA, GroupRegistry, initial_membership
from node.records.delivery_options import OptionRun
from node.redis_strings.replica import StringReplica
from node.rpc.base import no_replica_error, post
from node.state.dead_letter_outbox import OUTBOX_PRODUCERS
from node.structures.shared_event import set_and_share
from plait.wire.errors import NotFound, NotLeader, Unavailable
from replication.group.driver import Group
from replication.runtime.promise import Promise, rejected, resolved

OPEN_SLICE = 16
"""Number of topics or partitions processed before yielding to the event loop."""
LAZY_TOPICS_MIN = 256
"""A single node that starts with this many topics and queues leaves its empty queues unopened."""
LEADER_WAIT_MS = 5_000
"""How long topic creation waits for the partitions to elect leaders."""
PENDING_CHANGES_MAX = 10_000
"""Maximum queued catalogue changes. Beyond this, one full reconciliation replaces the queue."""


class _LocalTopic(Struct):
    """A topic's partitions on this node."""

    topic: Topic
    partitions: dict[int, Partition]
    """The local partitions, by partition number."""
    ready: trio.Event
    opened_count: int = 0
    """The topic's partition count when its replicas were last opened."""


class Replicas:
    """Owns the partition and coordinator replicas on this node."""

    def __init__(self, groups: GroupRegistry, context: PartitionContext, catalogue: Catalogue) -> None:
        self.groups = groups
        self._context = context
        self._catalogue = catalogue
        self._placement = Placement(context, catalogue)
        self.clock_status = context.clock_status
        self.archive = context.archive
        self.traffic: Traffic = defaultdict(int)
        self._topics: dict[int, _LocalTopic] = {}  # by topic id
        self._by_group: dict[int, Partition] = {}
        self._unopened: dict[int, Topic] = {}  # the empty queues left closed at startup, by Raft group
        self._requested: set[int] = set()  # the unopened groups that are about to open
        groups.on_missing = self._request
        self.on_assignment: Callable[[int], None] = lambda group: None
        """Called with the id of a Raft group whose replica placement has changed."""
        self.on_lost: Callable[[int, int], None] = lambda group, replica: None
        """Called with an assigned replica whose log this node has deleted, so that it needs a new id."""
        self.misplaced: set[int] = set()
        """The Raft groups whose replicas the next full reconciliation sets aside."""
        self.coordinators = CoordinatorRegistry(
            context.scheduler,
            context.clock,
            catalogue,
            context.leader_hints,
            groups,
            lambda group, leads: self._context.on_leadership(group, leads),
            context.clock_status,
        )
        self.string_replica: StringReplica | None = None
        self.on_closed: Sequence[Callable[[int], None]] = ()
        """Callbacks that receive the Raft group id of each partition of a deleted topic."""
        self._pending_changes: deque[Result | Topic | None] = deque()
        """A Result is a catalogue change, a Topic is an unopened queue to open, and None reconciles everything."""
        self._has_changes = trio.Event()
        self._changed = trio.Event()
        """Set, and replaced, when a topic was opened or closed."""
        self._logger = structlog.get_logger("plait.node")

    # Catalogue changes

    async def open_all(self) -> None:
        """Open the replicas assigned to this node, and delete the data of removed ones.

        In a single-node cluster, also wait until each replica is serving or has failed.
        """
        is_large = self._catalogue.topic_count >= LAZY_TOPICS_MIN
        is_test_broker = self._context.tap is not None  # it always opens all its queues
        await self._reconcile_all(is_lazy=is_large and not is_test_broker and self._context.alone())
        for group_id, _ in self.groups.stored_replicas():
            if group_id != METADATA_GROUP and self._catalogue.partition_of(group_id) is None:
                # Never delete data because metadata is missing: the catalogue may be stale.
                self._logger.warning("group is in no catalogue, its data is kept", group=group_id)
        if self._context.alone():
            for local in list(self._topics.values()):
                await local.ready.wait()
            await self.coordinators.wait_ready()
            if self.string_replica is not None:
                await self.string_replica.settled.wait()

    def on_catalogue_change(self, result: Result | None) -> None:
        """Queue a catalogue change. None means that a snapshot has replaced the catalogue."""
        if result is None or len(self._pending_changes) >= PENDING_CHANGES_MAX:
            self._pending_changes.clear()
            result = None  # one full reconciliation replaces all queued changes
        self._pending_changes.append(result)
        self._has_changes.set()

    async def follow_catalogue(self) -> None:
        """Process queued catalogue changes until cancelled."""
        while True:
            await self._has_changes.wait()
            self._has_changes = trio.Event()
            count = 0
            while self._pending_changes:
                await self._apply_change(self._pending_changes.popleft())
                count += 1
                if count % OPEN_SLICE == 0:
                    await trio.lowlevel.checkpoint()

    async def _apply_change(self, result: Result | Topic | None) -> None:
        if isinstance(result, Topic):
            topic = self._catalogue.topic_by_id(result.topic_id)
            if topic is not None:
                await self._open(topic)
            return
        if result is None:
            await self._set_aside_misplaced()
            await self._reconcile_all()
            return
        value = result.value  # what the command affected, such as a topic or a node
        match result.command:
            case CreateTopic() | ResizeTopic() | ChangeTopic() | MoveStrings() if isinstance(value, Topic):
                await self._open(value)
            case Reassign(group) | CompleteReassignment(group):
                if isinstance(value, Topic):
                    await self._on_moved(value, group)
                self._drop_removed(group)
                self.on_assignment(group)
            case DeleteTopic() if isinstance(value, Topic):
                self._close(value)
            case command if isinstance(command, SubscriptionCommand) and isinstance(value, Topic):
                local = self._topics.get(value.topic_id)
                if local is not None:  # even if it is not `ready` yet, since some partitions may be serving
                    self._subscriptions_changed(local.partitions.values())
            case PutPolicy() | PutPolicies() | DeletePolicy() | ChangeClusterSettings() | FinishRestore():
                await self._policies_changed()
            # A change of a virtual host needs handling only if there are policies.
            case CreateVirtualHost() | PutVirtualHost() | DeleteVirtualHost() if (
                self._catalogue.definitions.policies
            ):
                await self._policies_changed()
            case RegisterNode() | AddNode() | SetLiveness():
                self.on_assignment(METADATA_GROUP)
                await self._nodes_changed()
            case RemoveNode():
                await self._nodes_changed()

    async def _reconcile_all(self, is_lazy: bool = False) -> None:
        """Bring all local replicas in line with the catalogue. With `is_lazy`, empty queues stay unopened."""
        for number, topic in enumerate(list(self._catalogue.topics())):
            # `may_idle` accepts only queues with a single partition, so `groups[0]` is the whole queue.
            if is_lazy and may_idle(topic) and await self._leave_closed(topic.groups[0]):
                self._unopened[topic.groups[0]] = topic
            elif self._catalogue.topic_by_id(topic.topic_id) is not None:  # it may have been deleted since
                await self._open(topic)
            if number % OPEN_SLICE == 0:
                await trio.lowlevel.checkpoint()
        for topic in [*(local.topic for local in self._topics.values()), *self._unopened.values()]:
            if self._catalogue.topic_is_deleted(topic.topic_id):
                self._close(topic)
        for group_id, replica in self.groups.stored_replicas():
            if self._is_removed(group_id, replica):
                self.groups.drop(group_id, replica)
        await self._nodes_changed()
        self._subscriptions_changed(self.all_partitions())
        for group_id in list(self._catalogue.assignments.moving):
            self.on_assignment(group_id)  # resume reassignments that arrived in a snapshot

    async def _set_aside_misplaced(self) -> None:
        """Close and delete the replicas that a diverged catalogue had opened. Those still assigned are lost.

        A replica that its group cannot do without keeps its log, and is opened again as the right partition.
        """
        if not self.misplaced:
            return
        replicas = [replica for group in sorted(self.misplaced) if (replica := self.groups.opened.get(group))]
        for local in list(self._topics.values()):
            if not self.misplaced.isdisjoint(local.topic.groups):
                del self._topics[local.topic.topic_id]
                for number, partition in list(local.partitions.items()):
                    self._close_partition(local, number, partition.group.group)
                local.ready.set()
        if any(self.strings(group) for group in self.misplaced):
            self._close_strings()
        self.misplaced.clear()
        for replica in replicas:
            assignment = self._catalogue.assignment(replica.group)
            is_replaceable = assignment is None or assignment.has_majority_without([self.groups.node_id])
            # A coordinator is as old as the cluster, so it has not been closed above.
            if replica.stopped and is_replaceable:
                await self.groups.set_aside(replica)

    # Unopened queues

    async def _leave_closed(self, group_id: int) -> bool:
        """Return whether a queue is empty and can stay closed. If so, let storage reclaim its entries."""
        assignment = self._catalogue.assignment(group_id)
        replica = assignment.replica_on(self.groups.node_id) if assignment is not None else None
        if replica is None or group_id in self._catalogue.assignments.moving:
            return False
        log = self.groups.log_of(group_id, replica.replica)
        if not await is_empty(log):
            return False
        log.retain(())  # no offset is needed any more
        log.on_damage = lambda _: self._request(group_id)  # only an open replica can handle damage
        return True

    def _request(self, group_id: int) -> None:
        """Begin to open a group if it is an unopened queue.

        Until it is open, it looks like a partition without a leader, so clients' requests to it are retried.
        """
        if group_id in self._unopened and group_id not in self._requested:
            self._requested.add(group_id)
            self._pending_changes.append(self._unopened[group_id])
            self._has_changes.set()

    async def open_idle(self, topics: Iterable[Topic] | None = None) -> None:
        """Open the unopened queues among `topics`, or all of them, so that their stats can be reported.

        They are requested in chunks, so that a queue which a client needs does not wait behind all of them.
        """
        if topics is None:
            closed = list(self._unopened.values())
        else:
            closed = [topic for topic in topics if topic.groups[0] in self._unopened]
        chunk_size = 4 * OPEN_SLICE
        for start in range(0, len(closed), chunk_size):
            chunk = closed[start : start + chunk_size]
            for topic in chunk:
                self._request(topic.groups[0])
            for topic in chunk:
                with suppress(NotFound, Unavailable):
                    await self.wait_opened(topic)

    def _forget_unopened(self, topic: Topic) -> None:
        self._unopened.pop(topic.groups[0], None)
        self._requested.discard(topic.groups[0])

    # Topics

    def partitions(self, topic_id: int) -> Mapping[int, Partition] | None:
        """Return a topic's local partitions by number, or None if the topic is still opening or deleted."""
        local = self._topics.get(topic_id)
        return local.partitions if local is not None and local.ready.is_set() else None

    def all_partitions(self) -> Iterator[Partition]:
        return iter(list(self._by_group.values()))

    def by_topic(self) -> Iterator[list[Partition]]:
        return iter([list(local.partitions.values()) for local in self._topics.values() if local.partitions])

    def partition_of(self, group_id: int) -> Partition | None:
        """Return this node's replica of a partition, or None if none is open."""
        if self._unopened:
            self._request(group_id)
        return self._by_group.get(group_id)

    def coordinator(self, group_id: int) -> Coordinator | None:
        """Return this node's replica of a coordinator partition, if any."""
        return self.coordinators.get(group_id)

    def strings(self, group_id: int) -> StringReplica | None:
        replica = self.string_replica
        if replica is None or replica.group is None or replica.group.group != group_id:
            return None
        return replica

    def _command_replica(self, group_id: int) -> CommandReplica | None:
        coordinator = self.coordinators.get(group_id)
        return coordinator.replica if coordinator is not None else self.strings(group_id)

    @property
    def closed_counters(self) -> TrafficCounters:
        """The accumulated traffic counters of closed partitions."""
        return self._context.closed_traffic

    def group(self, group_id: int) -> Group | None:
        """Return the Raft group of a local replica, if any."""
        partition = self._by_group.get(group_id)
        if partition is not None:
            return partition.group
        replica = self._command_replica(group_id)
        return replica.group if replica is not None else None

    def leads(self, group_id: int) -> bool:
        """Return whether this node leads the group and is ready to serve."""
        partition = self._by_group.get(group_id)
        if partition is not None:
            return partition.failure is None
        # The group is an unopened queue, a coordinator, the Redis strings, or not on this node.
        self._request(group_id)
        replica = self._command_replica(group_id)
        return replica is not None and replica.ready

    def read_index(self, group_id: int) -> Promise[int]:
        """Confirm that this node leads the group. Rejects with NotLeader otherwise."""
        replica = self._by_group.get(group_id) or self._command_replica(group_id)
        return replica.read_index() if replica is not None else rejected(no_replica_error())

    def store(self, group_id: int, publish: Publish) -> None:
        """Validate a batch and post it to the local partition, preserving each client's publish order."""
        partition = self._by_group.get(group_id)
        validator = self._context.validator
        client = (group_id, publish.client)
        check = None
        if partition is not None and partition.failure is None:
            # Count the publish for the node at which it entered the cluster, so that leaders can follow clients.
            # A large batch counts as several requests.
            entry_node = publish.via_node or publish.entry_node
            # A Kafka client connects to the leader. One that is forwarded has yet to refresh its metadata.
            if not entry_node or is_kafka_client(publish.client):
                entry_node = self.groups.node_id
            self.traffic[group_id, entry_node] += 1 + len(publish.batch) // BYTES_PER_REQUEST
            is_queued = client in self._placement.waiting or validator.has_queued(client)
            check = partition.publishes.validator(publish, queued=is_queued)
        if partition is None or check is None:  # the batch needs no check, or will be refused as not led here
            post(self, group_id, publish, publish.promise)
            return
        # The validator starts a thread at once if a check must visit many records. This one need not visit any.
        records_visited = 0
        validated = validator.validate(client, len(publish.batch), records_visited, check)
        validated.then(partial(self._on_validated, group_id, partition, partition.group.term, publish))

    def _on_validated(
        self, group_id: int, partition: Partition, term: int, publish: Publish, validated: Promise[list[OptionRun]]
    ) -> None:
        """Check the placement of a batch's message groups and deduplication ids, and then post it."""
        publish.header_options = validated.value
        publish.validation_error = validated.error
        client = (group_id, publish.client)
        placement = self._placement
        if validated.value and len(partition.topic.groups) > 1 and self._checks_placement(partition, publish):
            checked = placement.check(partition.topic, partition.number, publish)
        elif client in placement.waiting:
            checked = resolved(None)
        else:
            self._post_checked(group_id, term, publish)
            return
        placement.after(client, publish, checked, partial(self._post_checked, group_id, term, publish))

    def _checks_placement(self, partition: Partition, publish: Publish) -> bool:
        """Older nodes place messages differently. During a resize, the partition makes the client retry."""
        is_from_client = publish.header.producer_id < OUTBOX_PRODUCERS
        has_level = self._catalogue.features >= LEVEL_11
        return is_from_client and has_level and not partition.publishes.is_held_for_resize()

    def _post_checked(self, group_id: int, term: int, publish: Publish) -> None:
        """Pass a publish to its partition after validation, or reject it if the Raft term has changed since.

        A new term may have dropped earlier publishes, which this one must not overtake.

        An invalid publish is passed on too, with its error. Only the partition knows whether it is a retry of a
        stored batch. A rejection here could also run the sender's callback while the sender is still sending.
        """
        group = self.group(group_id)
        if group is not None and group.term != term:
            publish.promise.reject(
                NotLeader(
                    "the leader's term changed during validation; nothing was done; resend the batch", leader=0
                )
            )
        else:
            post(self, group_id, publish, publish.promise)

    async def wait_opened(self, topic: Topic) -> Mapping[int, Partition]:
        """Wait until a new or resized topic's local partitions have a leader or have failed, and return them.

        Raises NotFound if the topic is deleted meanwhile, and Unavailable after LEADER_WAIT_MS.
        """
        count = len(topic.groups)
        self._request(topic.groups[0])
        local = self._topics.get(topic.topic_id)
        while local is None or local.opened_count < count or not local.ready.is_set():
            if self._catalogue.topic_is_deleted(topic.topic_id):
                raise _deleted_error(topic)
            if local is None or local.opened_count < count:
                await self._changed.wait()
            else:
                await local.ready.wait()
            local = self._topics.get(topic.topic_id)
        with trio.move_on_after(LEADER_WAIT_MS / 1_000) as limit:
            for partition in list(local.partitions.values()):
                await partition.group.wait_for_leader()
        if self._topics.get(topic.topic_id) is not local:
            raise _deleted_error(topic)
        if limit.cancelled_caught:
            raise Unavailable(f"{topic.name} was created, but some partitions have no leader yet; try again")
        return local.partitions

    async def wait_closed(self, topic: Topic) -> None:
        """Wait until this node has closed a deleted topic."""
        while topic.topic_id in self._topics:
            await self._changed.wait()

    async def _on_moved(self, topic: Topic, group: int) -> None:
        """Reconcile only the partition that has moved. Every node hears of every move, so this must be cheap."""
        local = self._topics.get(topic.topic_id)
        # If the topic is not fully open here, or has changed since it was opened, reconcile all its partitions.
        if local is None or local.topic is not topic or not local.ready.is_set():
            await self._open(topic)
            return
        await self._reconcile_partition(local, topic.groups.index(group), group)
        self.apply_settings(topic.topic_id)
        self._notify_change()

    async def _open(self, topic: Topic) -> None:
        """Open or close a topic's local replicas to match their assignments, and apply its settings."""
        if topic.name == COORDINATOR_TOPIC:
            await self.coordinators.reconcile(topic, self._drop_removed)
            return
        if topic.name == STRINGS_TOPIC:
            await self._reconcile_strings(topic.groups[0])
            return
        local = self._topics.get(topic.topic_id)
        if local is None:
            local = _LocalTopic(topic, {}, trio.Event())
            self._topics[topic.topic_id] = local
        local.topic = topic
        for number, group_id in enumerate(topic.groups):
            await self._reconcile_partition(local, number, group_id)
            if number % OPEN_SLICE == OPEN_SLICE - 1:
                await trio.lowlevel.checkpoint()
        local.opened_count = len(topic.groups)
        self.apply_settings(topic.topic_id)
        if not local.ready.is_set():
            if self._context.alone():  # election is immediate, so let requests wait instead of failing
                self._context.tasks.spawn(f"{topic.name}/settle", self._wait_ready, local)
            else:
                self._forget_unopened(topic)
                # Set the event, and replace it with a set one that all ready topics share, to save memory.
                local.ready = set_and_share(local.ready)
        self._notify_change()

    @property
    def catalogue_version(self) -> int:
        """The catalogue version that this node has applied."""
        return self._catalogue.version

    def apply_settings(self, topic_id: int | None = None) -> None:
        """Apply the catalogue's current settings to one topic's partitions, or to all if `topic_id` is None."""
        topic_ids = [topic_id] if topic_id is not None else list(self._topics)
        for changed_id in topic_ids:
            local = self._topics.get(changed_id)
            topic = self._catalogue.topic_by_id(changed_id)
            if local is not None and topic is not None:
                for partition in local.partitions.values():
                    old = partition.topic
                    if (old.settings, old.groups, old.restore) != (topic.settings, topic.groups, topic.restore):
                        partition.apply_settings(topic)

    def on_target_changed(self, name: str | None) -> None:
        """Reconfigure the queues whose rules depend on whether dead-letter queue `name` exists. None means any."""
        sources = self._catalogue.topics() if name is None else self._catalogue.dead_letter_sources(name)
        for topic in sources:
            local = self._topics.get(topic.topic_id)
            # With `keeps_unmoved`, as in SQS, messages stay deliverable while the dead-letter queue is missing.
            if local is not None and topic.settings.dead_letter and topic.settings.rules.keeps_unmoved:
                for partition in local.partitions.values():
                    partition.apply_settings(partition.topic)

    async def _reconcile_partition(self, local: _LocalTopic, number: int, group_id: int) -> None:
        """Open, replace or close the local replica of one partition to match its assignment."""
        assignment = self._catalogue.assignment(group_id)
        replica = assignment.replica_on(self.groups.node_id) if assignment is not None else None
        previous = local.partitions.get(number)
        if previous is not None and (replica is None or replica.replica != previous.group.replica):
            self._close_partition(local, number, group_id)
            self._drop_removed(group_id)
        if assignment is None or replica is None or number in local.partitions:
            return
        if self.groups.was_dropped(group_id, replica.replica):
            self.on_lost(group_id, replica.replica)
            return
        log = self.groups.log_of(group_id, replica.replica)
        topic = self._catalogue.topic_by_id(local.topic.topic_id)  # may have changed while opening
        assert topic is not None, "a group with an assignment must have a topic"
        # An exclusive queue that a crash of this node would delete anyway need not wait for disk syncs.
        log.defers = ends_with_node(topic.settings, self.groups.node_id)
        partition = Partition(self._context, topic, number, log)
        local.partitions[number] = partition
        self._by_group[group_id] = partition
        goals = self._catalogue.leader_goals(group_id)
        assert goals is not None, "it has a topic and an assignment"
        # The replica that should lead is `eager`: it starts an election if the group has no leader.
        eager = choose_leader(goals, self._context.is_up) == self.groups.node_id
        members = initial_membership(assignment, replica)
        is_new = log.last_index == 0
        await self.groups.open(group_id, replica.replica, partition, members, eager=eager)
        if eager and is_new:
            partition.group.campaign_now()

    async def _reconcile_strings(self, group_id: int) -> None:
        """Open, replace or close the local replica of the Redis strings to match its assignment."""
        assignment = self._catalogue.assignment(group_id)
        context = self._context
        previous = self.string_replica
        replica = assignment.replica_on(self.groups.node_id) if assignment is not None else None
        if previous and previous.group and (replica is None or replica.replica != previous.group.replica):
            self._close_strings()
            self._drop_removed(group_id)
        if assignment is None or replica is None or self.string_replica is not None:
            return
        if self.groups.was_dropped(group_id, replica.replica):
            self.on_lost(group_id, replica.replica)
            return

        def on_role_change() -> None:
            if opened.group is not None:  # `opened` is the replica that is created below
                context.on_leadership(opened.group, opened.ready)

        log = self.groups.log_of(group_id, replica.replica)
        refusal = context.leader_hints.refusal
        opened = StringReplica(
            context.scheduler,
            context.tasks,
            log,
            context.pressure,
            refusal,
            on_role_change,
            context.clock_status,
            context.features,
        )
        self.string_replica = opened
        eager = assignment.preferred == self.groups.node_id
        await self.groups.open(
            group_id, replica.replica, opened, initial_membership(assignment, replica), eager=eager
        )

    def _is_removed(self, group_id: int, replica: int) -> bool:
        """Return whether the catalogue proves that a replica was removed, so its log can be deleted."""
        assignment = self._catalogue.assignment(group_id)
        # If the group was created with this replica, its log is stored under the placeholder id INITIAL_REPLICA.
        # The assignment has the real id.
        if replica == INITIAL_REPLICA and assignment is not None:
            replica = assignment.initial_replica_on(self.groups.node_id)  # 0 if this node had none
            return replica != 0 and self._catalogue.replica_is_gone(group_id, replica)
        return self._catalogue.replica_is_gone(group_id, replica)

    def _drop_removed(self, group_id: int) -> None:
        """Delete the local data of a group's removed replicas."""
        for replica in self.groups.replicas_of(group_id):
            if self._is_removed(group_id, replica):
                self.groups.drop(group_id, replica)

    def _close_partition(self, local: _LocalTopic, number: int, group_id: int) -> None:
        """Close a local replica that was moved to another node or is replaced, and keep its data."""
        del self._by_group[group_id]
        self.closed_counters.add(local.partitions[number].traffic)
        local.partitions.pop(number).close(
            NotLeader(
                f"{local.topic.name}/{number} was moved to another node; nothing was done; try again", leader=0
            )
        )
        self.groups.unregister(group_id)

    def _close_strings(self) -> None:
        replica = self.string_replica
        self.string_replica = None
        if replica is not None and replica.group is not None:
            replica.close()
            self.groups.unregister(replica.group.group)

    async def _wait_ready(self, local: _LocalTopic) -> None:
        for partition in list(local.partitions.values()):
            await partition.settled.wait()
        self._forget_unopened(local.topic)
        local.ready = set_and_share(local.ready)

    def _close(self, topic: Topic) -> None:
        """Close a deleted topic: fail its pending requests, then delete its data."""
        local = self._topics.pop(topic.topic_id, None)
        self._forget_unopened(topic)
        if local is not None:
            for partition in list(local.partitions.values()):
                state = partition.state
                for name, shared in state.shared.items():
                    state.discards.delete(name, shared, state.next_offset)  # counts the backlog as discarded
                partition.report_discards()
                self.closed_counters.add(partition.traffic)
                partition.close(_deleted_error(topic))
        for group_id in topic.groups:
            self._by_group.pop(group_id, None)
            self._drop_removed(group_id)
            for callback in self.on_closed:
                callback(group_id)
        if local is not None:
            local.ready.set()  # wake the waiters, so they see the deletion
        if topic.kind == "topic":  # a queue has no offsets or groups
            self.coordinators.forget_topic(topic.topic_id)
        self._notify_change()

    def _notify_change(self) -> None:
        changed = self._changed
        self._changed = trio.Event()
        changed.set()

    # Notifying partitions

    async def _policies_changed(self) -> None:
        for group_id, old in self._unopened.items():
            topic = self._catalogue.topic_by_id(old.topic_id)
            if topic is not None and not may_idle(topic):
                self._request(group_id)
        for number, topic_id in enumerate(list(self._topics), 1):
            self.apply_settings(topic_id)
            if number % OPEN_SLICE == 0:
                await trio.lowlevel.checkpoint()

    async def _nodes_changed(self) -> None:
        if not self._context.alone():  # only a single node leaves queues closed
            for group_id in self._unopened:
                self._request(group_id)
        for number, partition in enumerate(self.all_partitions()):
            if partition.holds_leases and not partition.stopped:
                partition.post(NodesChanged(), always=True)
            if number % OPEN_SLICE == 0:
                await trio.lowlevel.checkpoint()

    def _subscriptions_changed(self, partitions: Iterable[Partition]) -> None:
        """Notify topic partitions that their subscriptions in the catalogue may have changed."""
        for partition in partitions:
            if partition.topic.kind == "topic" and not partition.stopped:
                partition.post(SubscriptionsChanged(), always=True)


def _deleted_error(topic: Topic) -> NotFound:
    return NotFound(f"{topic.name} was deleted; nothing was done")
