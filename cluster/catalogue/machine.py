"""The catalogue: the deterministic state machine of the metadata Raft group.

A rejected command returns an error and changes nothing. Ids are never reused, so recreating a deleted name gives
it new ids.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

import cbor2

from cluster.catalogue.cluster_settings import ClusterSettings, SharedSettings
from cluster.catalogue.definitions import NOTHING_DEFINED, Definitions
from cluster.catalogue.subscriptions import Subscriptions
from cluster.catalogue.topics import Topic, Topics
from cluster.model.commands import (
    AddNode,
    AllocateProducers,
    Bootstrap,
    ChangeNode,
    ChangeTopic,
    Command,
    CreateTopic,
    Declare,
    DeleteTopic,
    Reassign,
    RegisterNode,
    RemoveNode,
    ResizeTopic,
    UseFeatures,
    WentOver,
    decode_command,
    feature_of,
)
from cluster.model.definition_commands import ChangeClusterSettings, Definition
from cluster.model.features import AGREED_FEATURE, FIRST_FEATURE, check_features
from cluster.model.nodes import Node, Nodes
from cluster.model.subscription_commands import SubscriptionCommand
from cluster.model.topic_settings import Kind, Settings, settings_from
from cluster.placement.assignment import Assignment, Place, founded, metadata_founded
from cluster.placement.assignment_table import Assignments
from cluster.placement.placer import Site, metadata_voters, place
from plait.wire.errors import AlreadyExists, BadRequest, NotFound, PlaitError, Unavailable
from replication.machine.interface import NewerVersion
from replication.runtime.environment import Buffer

SNAPSHOT_FORMAT = 3
"""Snapshot format that adds the feature level, cluster settings and definitions."""
DEPTH_SNAPSHOT_FORMAT = 4
"""Snapshot format that appends a map of named sections. Used while shared subscriptions exist (level 5)."""
FIRST_SNAPSHOT_FORMAT = 2
"""Snapshot format used until a newer feature is in use, so that older nodes can read it."""
METADATA_GROUP = 0
"""The Raft group that replicates the catalogue. Partition groups start at 1."""
COORDINATOR_TOPIC = "plait.subscriptions"
"""The internal topic that stores committed offsets, consumer groups and transactions."""
COORDINATORS = 8
"""Coordinator partitions in a new cluster. A subscription's name determines its coordinator."""
COORDINATORS_MAX = 64
"""Maximum coordinator partitions per cluster."""
PRODUCER_BLOCK_IDS = 1_000
"""Producer ids given to a node at a time."""
CLUSTER_ID_CHARACTERS_MAX = 64
"""Maximum length of a cluster id."""


@dataclass(frozen=True, slots=True)
class ProducerBlock:
    """An inclusive range of producer ids allocated to one node."""

    first: int
    last: int


Value = str | Node | Topic | ProducerBlock | None
"""The return value of a command."""


@dataclass(frozen=True, slots=True)
class Result:
    """The outcome of applying a command."""

    command: Command
    value: Value
    """The cluster id (for Bootstrap), the affected node or topic, a block of producer ids, or None."""
    error: PlaitError | None
    changed: bool
    """Whether the catalogue changed. False for errors and for repeated creates."""
    version: int
    """The catalogue version after the command."""


class Catalogue:
    """The cluster metadata. Only `apply_command` and `restore` modify it."""

    def __init__(self) -> None:
        self.cluster_id = ""
        """Empty until the cluster is bootstrapped."""
        self.version = 0
        """Number of commands that have changed the catalogue."""
        self.applied_index = 0
        self.last_stamp_ms = 0
        """The highest command timestamp so far."""
        self._next_producer = 1
        self._members = Nodes()
        self._assignments = Assignments()
        self._topics = Topics(METADATA_GROUP + 1)
        self._shared = SharedSettings()
        self.definitions = Definitions(self._topics)
        """Virtual hosts, exchanges, bindings, users and permissions."""
        self.subscriptions = Subscriptions(self._topics)
        """The shared subscriptions of all topics."""
        self.features_used = FIRST_FEATURE
        """The feature level in use. A node must support it to join."""

    # Queries

    def topic(self, name: str) -> Topic | None:
        """Look up a topic or queue by name."""
        return self._topics.get(name)

    def topic_by_id(self, topic_id: int) -> Topic | None:
        return self._topics.by_id(topic_id)

    def partition_of(self, group: int) -> tuple[Topic, int] | None:
        """Return the topic and partition number of a Raft group."""
        return self._topics.partition_of(group)

    def topics(self, kind: Kind | None = None) -> Iterator[Topic]:
        """Iterate over topics and queues in creation order, including internal topics."""
        return self._topics.all(kind)

    @property
    def exclusive_queues(self) -> Mapping[str, Mapping[int, Topic]]:
        """Exclusive queues, keyed by owning connection and then by id."""
        return self._topics.exclusive

    @property
    def settings(self) -> ClusterSettings:
        """The current cluster settings."""
        return self._shared.values

    @property
    def shared_settings(self) -> SharedSettings:
        """The cluster settings, including which ones are set explicitly."""
        return self._shared

    def node(self, node_id: int) -> Node | None:
        return self._members.get(node_id)

    def nodes(self) -> list[Node]:
        """Return all nodes, sorted by id."""
        return self._members.all()

    def node_was_removed(self, node_id: int) -> bool:
        """Return whether a node was permanently removed from the cluster."""
        return self._members.was_removed(node_id)

    @property
    def features(self) -> int:
        """The feature level that the catalogue and partitions may write.

        All nodes support this level. From ACTIVATION_FEATURE on, older nodes are also barred from joining.
        """
        used = self.features_used
        return used if used >= AGREED_FEATURE else min(self.features_known, AGREED_FEATURE - 1)

    @property
    def features_known(self) -> int:
        """The highest feature level that all nodes support."""
        return self._members.features

    def assignment(self, group: int) -> Assignment | None:
        """Return a Raft group's replica assignment, or None if the group does not exist."""
        return self._assignments.get(group)

    @property
    def assignments(self) -> Assignments:
        return self._assignments

    def group_is_deleted(self, group: int) -> bool:
        """Return whether a Raft group's topic was deleted, so that its data may be removed.

        A group that this catalogue has not allocated yet is unknown, not deleted. Its data must stay.
        """
        return self._topics.group_is_deleted(group)

    def replica_is_gone(self, group: int, replica: int) -> bool:
        """Return whether a replica was allocated and has since left its group, so that its data may be removed."""
        assignment = self._assignments.get(group)
        if assignment is None:
            return self.group_is_deleted(group)
        there = any(each.replica == replica for each in (*assignment.wanted, *assignment.leaving))
        return group != METADATA_GROUP and replica < assignment.next_replica and not there

    def consumer_may_live(self, consumer: str) -> bool:
        """Return whether a consumer's node is alive and has not restarted since the consumer attached."""
        node_id, incarnation, _ = map(int, consumer.split("."))
        node = self._members.get(node_id)
        return node is not None and not node.dead and node.incarnation == incarnation

    def topic_is_deleted(self, topic_id: int) -> bool:
        """Return whether a topic was deleted. An id that is not allocated yet gives False."""
        return self._topics.is_deleted(topic_id)

    # Commands

    def apply_command(self, index: int, payload: Buffer) -> Result:
        """Apply a committed command. Raises CommandUnknown without changing the state."""
        assert index > self.applied_index, f"index {index} is not after {self.applied_index}: applied twice"
        command = decode_command(payload)
        self.applied_index = index
        before = self.version
        try:
            value = self._apply(command)
        except PlaitError as error:
            assert self.version == before, "a rejected command changed the catalogue"
            return Result(command, None, error, False, self.version)
        return Result(command, value, None, self.version != before, self.version)

    def _apply(self, command: Command) -> Value:
        if isinstance(command, Bootstrap):
            return self._bootstrap(command)
        if not self.cluster_id:
            raise Unavailable("the cluster is not bootstrapped yet; nothing was done; try again")
        return self._carry_out(command)

    def _carry_out(self, command: Command) -> Value:
        match command:
            case CreateTopic():
                return self._create(command)
            case DeleteTopic():
                return self._delete(command)
            case ResizeTopic():
                return self._resize(command)
            case ChangeTopic():
                return self._change(command)
            case AllocateProducers():
                return self._allocate(command)
            case Reassign():
                return self._reassign(command)
            case WentOver():
                return self._went_over(command)
            case RegisterNode():
                return self._register(command)
            case AddNode():
                return self._add_node(command)
            case ChangeNode():
                return self._change_node(command)
            case RemoveNode():
                return self._remove_node(command)
            case Declare():
                return self._declare(command)
            case UseFeatures():
                self._use_features(command)
                return None
        if isinstance(command, SubscriptionCommand):
            return self._change_subscriptions(command)
        assert not isinstance(command, Bootstrap), "Bootstrap is handled by the caller"
        self._define(command)
        return None

    def _bootstrap(self, command: Bootstrap) -> str:
        if not 0 < len(command.cluster_id) <= CLUSTER_ID_CHARACTERS_MAX:
            raise BadRequest(f"a cluster id has 1 to {CLUSTER_ID_CHARACTERS_MAX} characters")
        if not 0 < command.coordinators <= COORDINATORS_MAX:
            raise BadRequest(f"a cluster has 1 to {COORDINATORS_MAX} coordinators, not {command.coordinators}")
        if self.cluster_id and self.cluster_id != command.cluster_id:
            raise AlreadyExists(
                f"cannot bootstrap {command.cluster_id}: this is already cluster {self.cluster_id}"
            )
        if not self.cluster_id:
            if not command.founders:
                raise BadRequest("bootstrapping a cluster requires at least one node")
            self._members.found(command.founders, command.stamp_ms)
            self.cluster_id = command.cluster_id
            self._assignments.keep(METADATA_GROUP, metadata_founded(first_voters(command.founders)))
            settings = settings_from("topic", {"partitions": command.coordinators, "retention_ms": None})
            self._add("topic", COORDINATOR_TOPIC, settings, self._changed(command.stamp_ms), ())
        return self.cluster_id

    # Nodes

    def _register(self, command: RegisterNode) -> Node:
        known = self._members.registered(command)
        if known is not None:
            return known
        self._check_version(command.features)
        node = self._members.register(command, self._changed(command.stamp_ms))
        self._give_catalogue(node)
        return node

    def _add_node(self, command: AddNode) -> Node:
        known = self._members.joined(command.disk)
        if known is not None:
            return known
        self._check_version(command.features)
        node = self._members.add(command, max(self.last_stamp_ms, command.stamp_ms))
        self._changed(command.stamp_ms)
        self._give_catalogue(node)
        return node

    def _check_version(self, features: int) -> None:
        if features < self.features_used:
            raise BadRequest(
                f"this node supports feature level {features}, but the cluster uses "
                f"{self.features_used}; upgrade it to the version the other nodes run"
            )

    def _use_features(self, command: UseFeatures) -> None:
        if command.features > self.features_known:
            raise Unavailable(f"not every node supports feature level {command.features}; nothing was changed")
        if command.features > self.features_used:
            self._changed(command.stamp_ms)
            self.features_used = command.features

    def _give_catalogue(self, node: Node) -> None:
        """Add a node to the metadata group as a learner. The controller chooses the voters."""
        assignment = self._assignments.get(METADATA_GROUP)
        assert assignment is not None, "the metadata group is assigned at bootstrap"
        if assignment.replica_on(node.node_id) is None:
            places = [*assignment.places, Place(node.node_id, False)]
            self._assignments.keep(METADATA_GROUP, assignment.reassigned(places, numbered=True))

    def _change_node(self, command: ChangeNode) -> Node:
        node = self._members.changed(command)
        known = self._members.find(command.node_id)
        if node == known:
            return known
        others = [each for each in self.nodes() if each.state == "active" and each.node_id != node.node_id]
        if node.state != "active" and not others:
            raise Unavailable(
                f"node {node.node_id} is the last active node; nothing was changed: add a node to take "
                "over its replicas first"
            )
        self._changed(command.stamp_ms)
        return self._members.change(node)

    def _declare(self, command: Declare) -> Node:
        node = self._members.declared(command)
        if node != self._members.get(command.node_id):
            self._changed(command.stamp_ms)
            self._members.change(node)
        return node

    def _remove_node(self, command: RemoveNode) -> Node:
        node = self._members.find(command.node_id)
        if node.state != "leaving" or self._assignments.replicas_on(node.node_id):
            raise Unavailable(
                f"node {node.node_id} still has {self._assignments.replicas_on(node.node_id)} replicas "
                "or is not leaving; it was not removed"
            )
        self._changed(command.stamp_ms)
        self._members.remove(node.node_id)
        return node

    # Topics

    def _create(self, command: CreateTopic) -> Topic:
        needed = feature_of(command)
        check_features(needed, self.features_known)
        wanted = self._topics.created(command)
        if isinstance(wanted, Topic):
            return wanted
        self.features_used = max(self.features_used, needed)
        return self._add(wanted[0], command.name, wanted[1], self._changed(command.stamp_ms), command.avoid)

    def _delete(self, command: DeleteTopic) -> Topic:
        found = self._topics.deleted(command)
        self._changed(command.stamp_ms)
        self._topics.remove(found)
        self.definitions.topic_deleted(found.name)
        self.subscriptions.topic_deleted(found.topic_id)
        for group in found.groups:
            self._assignments.drop(group)
        return found

    def _resize(self, command: ResizeTopic) -> Topic:
        found, settings = self._topics.resized(command)
        if settings == found.settings:
            return found
        self._changed(command.stamp_ms)
        groups = self._new_groups(settings.partitions - len(found.groups), settings, command.avoid)
        return self._topics.grow(found, settings, groups)

    def _change(self, command: ChangeTopic) -> Topic:
        needed = feature_of(command)
        check_features(needed, self.features_known)
        found, settings = self._topics.changed(command)
        if settings == found.settings:
            return found
        self._changed(command.stamp_ms)
        self.features_used = max(self.features_used, needed)
        return self._topics.grow(found, settings, ())

    def _add(self, kind: Kind, name: str, settings: Settings, created_ms: int, avoid: Sequence[int]) -> Topic:
        groups = self._new_groups(settings.partitions, settings, avoid)
        return self._topics.add(kind, name, settings, groups, created_ms)

    def _new_groups(self, count: int, settings: Settings, avoid: Sequence[int]) -> tuple[int, ...]:
        groups = self._topics.take_groups(count)
        wanted, default = settings.replicas, self.settings.default_replicas
        sites = self._sites(avoid)
        for group in groups:
            self._assignments.keep(group, founded(place(wanted, sites, default)))
        return groups

    def _sites(self, avoid: Sequence[int]) -> list[Site]:
        """Return the candidate nodes for new replicas."""
        active = [node for node in self.nodes() if node.state == "active"] or self.nodes()
        sites = self._assignments.sites(active)
        for node, site in zip(active, sites, strict=True):
            site.down = not node.incarnation or node.node_id in avoid
        return sites

    # Subscriptions, definitions and cluster settings

    def _change_subscriptions(self, command: SubscriptionCommand) -> Topic | None:
        """Apply a subscription command. Return the topic if its subscriptions changed."""
        needed = feature_of(command)
        check_features(needed, self.features_known)
        topic_id = self.subscriptions.carry_out(command, self.version + 1, self.consumer_may_live)
        if topic_id:
            self._changed(command.stamp_ms)
            self.features_used = max(self.features_used, needed)
        return self._topics.by_id(topic_id)

    def _define(self, command: Definition | ChangeClusterSettings) -> None:
        needed = feature_of(command)
        check_features(needed, self.features_known)
        if isinstance(command, ChangeClusterSettings):
            changed = self._shared.change(command.values, command.reset)
        else:
            changed = self.definitions.carry_out(command)
        if changed:
            self._changed(command.stamp_ms)
            self.features_used = max(self.features_used, needed)

    # Replicas

    def _reassign(self, command: Reassign) -> Topic | None:
        assignment = self._current(command.group, command.epoch)
        places = [Place(node, bool(votes)) for node, votes in command.places]
        if not any(votes for _, votes in places) or len({node for node, _ in places}) < len(places):
            raise BadRequest(f"group {command.group} needs a voter and distinct nodes; nothing was changed")
        for node, _ in places:
            self._members.find(node)
        self._changed(command.stamp_ms)
        numbered = command.group == METADATA_GROUP
        changed = assignment.reassigned(places, command.renew, numbered=numbered)
        self._assignments.keep(command.group, changed)
        return self._topic_of(command.group)

    def _went_over(self, command: WentOver) -> Topic | None:
        assignment = self._current(command.group, command.epoch)
        if not assignment.settled:
            self._changed(command.stamp_ms)
            self._assignments.keep(command.group, assignment.went_over())
        return self._topic_of(command.group)

    def _current(self, group: int, epoch: int) -> Assignment:
        assignment = self._assignments.get(group)
        if assignment is None:
            raise NotFound(f"group {group} does not exist; nothing was changed")
        if assignment.epoch != epoch:
            raise Unavailable(f"group {group} was reassigned concurrently; nothing was changed")
        return assignment

    def _topic_of(self, group: int) -> Topic | None:
        found = self._topics.partition_of(group)
        return found[0] if found is not None else None

    # Ids and time

    def _allocate(self, command: AllocateProducers) -> ProducerBlock:
        node = self._members.get(command.node_id)
        if node is None or node.incarnation != command.incarnation:
            raise NotFound(
                f"cannot allocate producer ids: incarnation {command.incarnation} of node "
                f"{command.node_id} is not current"
            )
        self._changed(command.stamp_ms)
        first = self._next_producer
        self._next_producer += PRODUCER_BLOCK_IDS
        return ProducerBlock(first, self._next_producer - 1)

    def _changed(self, stamp_ms: int) -> int:
        self.version += 1
        self.last_stamp_ms = max(self.last_stamp_ms, stamp_ms)
        return self.last_stamp_ms

    # Snapshots

    def snapshot(self) -> bytes:
        """Encode the catalogue. Equal states give equal bytes."""
        parts = [
            FIRST_SNAPSHOT_FORMAT,
            self.cluster_id,
            self.version,
            self.applied_index,
            self.last_stamp_ms,
            [*self._topics.counters, self._next_producer],
            self._members.plain(),
            self._topics.encoded(),
            self._assignments.encoded(),
        ]
        if self.features_used > FIRST_FEATURE:
            parts[0] = SNAPSHOT_FORMAT
            parts += [self.features_used, self._shared.plain(), self.definitions.plain()]
        if self.subscriptions:
            parts[0] = DEPTH_SNAPSHOT_FORMAT
            parts.append({"subscriptions": self.subscriptions.plain()})
        return cbor2.dumps(parts, canonical=True)

    def restore(self, state: bytes) -> None:
        """Replace the state with a snapshot. Raises NewerVersion for an unknown format."""
        form, *rest = cbor2.loads(state)
        if form not in (FIRST_SNAPSHOT_FORMAT, SNAPSHOT_FORMAT, DEPTH_SNAPSHOT_FORMAT):
            raise NewerVersion(
                f"a catalogue snapshot of format {form}; this version reads {FIRST_SNAPSHOT_FORMAT} to "
                f"{DEPTH_SNAPSHOT_FORMAT}"
            )
        self.cluster_id, self.version, self.applied_index, self.last_stamp_ms, *rest = rest
        counters, nodes, topics, assignments, *later = rest
        next_topic_id, next_group, self._next_producer = counters
        self._members.become(*nodes)
        self._topics.become(next_topic_id, next_group, topics)
        self._assignments.become(assignments)
        self.features_used, settings, definitions, *named = later or (FIRST_FEATURE, {}, NOTHING_DEFINED)
        self._shared.become(settings)
        self.definitions.become(*definitions)
        self.subscriptions.become(named[0].get("subscriptions", []) if named else [])


def first_voters(founders: Mapping[int, int]) -> dict[int, bool]:
    """Map each bootstrap node to whether it starts as a voter in the metadata group."""
    voters = metadata_voters(len(founders))
    return {node: number < voters for number, node in enumerate(sorted(founders))}
