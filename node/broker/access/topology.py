"""A session's view of topics and their leaders. `node/broker/topology.py` documents the operations.

Lookups read this node's copy of the catalogue. A `TopicView` is returned only after a check of the user's rights,
so the methods that take one do not check them again. `_guard` checks the user's rights, and the user is
`unrestricted` if it has all of them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from cluster.catalogue.cluster_settings import validate_change
from cluster.catalogue.kafka_defaults import inherited
from cluster.catalogue.subscriptions import Subscription
from cluster.catalogue.topics import Topic
from cluster.model.names import check_topic_name
from cluster.model.rules import Rules
from cluster.model.topic_settings import (
    REPLICAS_MAX,
    Kind,
    QueueSettings,
    Settings,
    check_tiering,
    pinned_node,
    settings_from,
)
from cluster.placement.leader_lookup import Leader
from cluster.placement.leaders import unknown_rack_warnings
from node.broker.access.guard import GuardedService
from node.broker.access.offsets_topic import OFFSETS_TOPIC, offsets_topic
from node.broker.auth.access_control import RIGHTS
from node.broker.auth.rights import Right
from node.broker.topology import Endpoint
from node.metadata.quorum import Quorum
from plait.wire.errors import BadRequest
from replication.runtime.pacing import Pacer
from replication.runtime.promise import Promise

T = TypeVar("T")


class TopicView(Struct, frozen=True):
    """A topic or queue on which the user has some right, under the client's name for it."""

    name: str
    topic_id: int
    kind: Kind
    settings: Settings
    groups: tuple[int, ...]
    """The Raft group of each partition."""
    created_ms: int = 0
    declared: Settings | None = None
    """The topic's own settings, before policies and cluster defaults. None if neither of those applies."""
    inherited: tuple[str, ...] = ()
    """The names of the settings whose values come from the cluster's defaults for Kafka topics."""
    is_offsets_topic: bool = False
    """Whether it is Kafka's `__consumer_offsets`, which `BrokerSession.offsets_topic` reads."""

    @property
    def partitions(self) -> int:
        return len(self.groups)


class SessionTopology(GuardedService):
    @property
    def node_id(self) -> int:
        return self._broker.topology.node_id

    @property
    def is_administrator(self) -> bool:
        return self._guard.unrestricted

    @property
    def is_monitor(self) -> bool:
        """Whether the user may see nodes and all connections."""
        return self._guard.monitors

    def namespaces(self) -> list[str]:
        """List the default namespace, and the registered ones in which the user has any right."""
        guard = self._guard
        guard.require_login()
        virtual_hosts = guard.catalogue.definitions.vhosts.all()
        namespaces = {vhost.namespace for vhost in virtual_hosts if vhost.state != "deleted"}
        if not guard.unrestricted:
            namespaces &= {namespace for namespace, _ in self._broker.access.rules(guard.user)}
        return sorted(namespaces | {""})

    def start_namespace(self) -> str:
        """Return the user's default namespace, or else the only one in which it has rights, or else ""."""
        guard = self._guard
        own = {namespace for namespace, _ in self._broker.access.rules(guard.user)}
        only = own.pop() if len(own) == 1 and not guard.unrestricted else ""
        return guard.catalogue.accounts.principal(guard.user).namespace or only

    def through_election(self, attempt: Callable[[], Awaitable[T]]) -> Awaitable[T]:
        return self._broker.topology.through_election(attempt)

    def pacer(self) -> Pacer:
        return self._broker.topology.pacer()

    def refresh(self, name: str = "") -> Promise[None]:
        self._guard.require_login()
        return self._broker.topology.refresh(self._guard.names.qualify(name))

    def is_known_to_exist(self, topic: TopicView | None) -> bool:
        return topic is not None and self._broker.topology.is_known_to_exist(topic.topic_id)

    def topic(self, name: str, right: Right = "any") -> TopicView | None:
        """Look up a topic or queue. Raises PermissionDenied, whether or not it exists."""
        topic = self._guard.catalogue.topic(self._guard.key(right, name))
        return None if topic is None or topic.internal else _view(name, topic)

    def listed(self, name: str, right: Right = "any") -> TopicView | None:
        """Like `topic`, but return None instead of raising if the user may not list the name."""
        topic = self._guard.catalogue.topic(self._guard.names.qualify(name))
        return None if topic is None else self._if_visible(topic, right)

    def topic_by_id(self, topic_id: int, right: Right | None = None) -> TopicView | None:
        """Look up a topic or queue by id.

        If `right` is given and the user lacks it, raise PermissionDenied. Without `right`, a topic that the
        user may not describe is reported as missing.
        """
        topic = self._guard.catalogue.topic_by_id(topic_id)
        if topic is None:
            return None
        view = self._if_visible(topic, right or "describe")
        if view is None and right:
            # An internal topic, or one of another namespace, is reported as missing instead of refused.
            is_in_namespace = not topic.internal and self._guard.names.has(topic.name)
            if is_in_namespace:
                self._guard.refuse(f"{right} permission on the topic with id {topic_id}", resource="topic")
        return view

    def offsets_topic(self) -> TopicView | None:
        """Return Kafka's `__consumer_offsets`, if the user may describe it."""
        topic = offsets_topic(self._guard)
        if topic is None or not self._guard.may_list(topic.name, "describe"):
            return None
        return replace(_view(OFFSETS_TOPIC, topic), is_offsets_topic=True)

    def rules(self, name: str) -> Rules | None:
        """Return the protocol-specific behaviour of a queue or topic, such as its AMQP arguments.

        The caller has already checked the user's rights.
        """
        topic = self._guard.catalogue.topic(self._guard.names.qualify(name))
        return None if topic is None else topic.settings.rules

    def counts_deliveries(self, name: str) -> bool:
        """Return whether a queue that the caller consumes from is a quorum queue or has a delivery limit."""
        queue = self._guard.catalogue.topic(self._guard.names.qualify(name))
        if queue is None or not isinstance(queue.settings, QueueSettings):
            return False
        return queue.settings.rules.is_quorum or queue.settings.max_deliveries is not None

    async def topics(self, kind: Kind = "topic", right: Right = "any", containing: str = "") -> list[TopicView]:
        """List the topics, or the queues, on which the user has any right. `containing` is a part of the name."""
        self._guard.require_login()
        catalogue = self._guard.catalogue
        pacer = self.pacer()
        await pacer.admit(catalogue.topic_count)
        topics = [topic for topic in catalogue.topics(kind) if containing in topic.name]
        views = []
        async for topic in pacer.each(topics):
            view = self._if_visible(topic, right)
            if view is not None:
                views.append(view)
        return views

    def has_topics(self) -> bool:
        """Return whether the user has any right on some topic or queue."""
        self._guard.require_login()
        return any(self._if_visible(topic, "any") for topic in self._guard.catalogue.topics())

    def subscription(self, topic: TopicView, name: str) -> Subscription | None:
        """Look up a shared subscription. The names in the result keep their namespace's prefix."""
        return self._guard.catalogue.subscriptions.get(topic.topic_id, self._guard.names.qualify(name))

    def rights(self, name: str, among: Sequence[Right] = RIGHTS) -> list[Right]:
        """Return the user's rights on a topic or queue, which need not exist."""
        key = self._guard.names.qualify(name)
        return [right for right in among if self._guard.may(key, right)]

    def acl(self, resource: str, operation: str, name: str = "") -> bool | None:
        """Return True if an ACL allows an operation, False if one denies it, and None if none decides it.

        An unrestricted user always gets True.
        """
        return self._guard.unrestricted or self._guard.acl(resource, operation, self._guard.names.qualify(name))

    def check_visible(self, name: str) -> None:
        self._guard.visible_key(name)

    def check_cluster(self, operation: str, by_default: bool = False) -> None:
        """Raise PermissionDenied unless the user may do one of Kafka's operations on the cluster.

        With `by_default`, the operation is allowed unless an ACL denies it.
        """
        is_allowed_by_acl = self._guard.check_acl("cluster", operation)  # raises if an ACL denies it
        if not is_allowed_by_acl and not by_default:
            self._guard.require_administrator(f"do this without an ACL for {operation} on the cluster")

    def check_settings(self, kind: Kind, name: str, settings: dict[str, Any], right: Right = "configure") -> None:
        """Raise PlaitError if the user may not configure a topic or queue, or its name or settings are invalid."""
        check_topic_name(self._guard.key(right, name))
        check_tiering(
            settings_from(kind, settings, self._broker.limits.max_record_bytes), self._broker.has_archive
        )

    def changed_settings(self) -> dict[str, int | None]:
        """Return the cluster settings that have been set, for a gateway to show those that affect its clients."""
        self._guard.require_login()
        return self._guard.catalogue.shared_settings.to_snapshot()

    def check_cluster_settings(self, values: dict[str, Any]) -> None:
        """Raise PlaitError if the user may not change cluster settings, or `values` are invalid."""
        self._guard.require_administrator("change cluster settings")
        validate_change(values, ())

    def active_nodes(self) -> dict[int, int]:
        """Return the host of each node that can take new replicas, whether or not it is up."""
        self._guard.require_login()
        return {node.node_id: node.host_id for node in self._guard.catalogue.nodes() if node.state == "active"}

    def hosts(self) -> dict[int, tuple[int, str]]:
        """Return the id and the name of each node's host."""
        self._guard.require_login()
        nodes = self._guard.catalogue.nodes()
        # A host has the id and the name of one of its nodes.
        names = {node.node_id: node.name for node in nodes}
        return {node.node_id: (node.host_id, names.get(node.host_id, "")) for node in nodes}

    def default_replicas(self) -> int:
        host_count = len(set(self.active_nodes().values()))
        return min(host_count, self._guard.catalogue.settings.default_replicas)

    def endpoints(self, listener: str) -> list[Endpoint]:
        self._guard.require_login()
        return self._broker.topology.endpoints(listener)

    def leader(self, topic: TopicView, partition: int, listener: str) -> Leader:
        return self._broker.topology.leader(topic.groups[partition], listener)

    def wanted_leader(self, topic: TopicView, partition: int) -> int:
        return self._broker.topology.wanted_leader(topic.groups[partition])

    def rack_warnings(self, leader_rack: object) -> list[str]:
        return unknown_rack_warnings(leader_rack, self._guard.catalogue.hosts())

    def is_in_rack(self, rack: str) -> bool:
        return self._broker.topology.is_in_rack(rack)

    def read_replicas(self, topic: TopicView, partition: int, rack: str, offset: int, listener: str) -> list[int]:
        return self._broker.topology.read_replicas(topic.groups[partition], rack, offset, listener)

    def has_records(self, topic: TopicView, partition: int, offset: int, uncommitted: bool) -> bool:
        return self._broker.topology.has_records(topic.groups[partition], offset, uncommitted)

    def follower_serves(self, topic: TopicView, partition: int) -> bool:
        return self._broker.topology.follower_serves(topic.groups[partition])

    def nearer_address(self, rack: str, client: str) -> str:
        return self._broker.topology.nearer_address(rack, client)

    def replicas(self, topic: TopicView, partition: int) -> dict[int, bool]:
        """Map the id of each node that has a replica to whether it is up. The preferred leader comes first."""
        topology = self._broker.topology
        return {node: topology.is_up(node) for node in topology.nodes_of_group(topic.groups[partition])}

    def unavailable(self, topic: TopicView) -> list[int]:
        """Return the unavailable partitions, which a request may skip. If all are unavailable, return none."""
        return self._broker.topology.skippable(topic.groups)

    def replication_factor(self, topic: TopicView, partition: int) -> int:
        """Return the replication factor to show: the requested one, but no more than the partition has.

        Plait may keep three replicas where two were requested. The result is then still 2.
        """
        assignment = self._guard.catalogue.assignment(topic.groups[partition])
        if assignment is None:
            return 0
        requested = assignment.requested or topic.settings.replicas  # 0 or None if no number was requested
        shown_max = requested or REPLICAS_MAX
        return min(shown_max, len(assignment.voters))

    def moving(self) -> list[tuple[TopicView, int]]:
        """List the partitions whose replicas are moving, of the topics and queues that the user may see."""
        self._guard.require_login()
        catalogue = self._guard.catalogue
        moving = []
        for group in catalogue.assignments.moving:
            partition = catalogue.partition_of(group)
            if partition is None:
                continue
            topic, number = partition
            view = self._if_visible(topic, "describe")
            if view is not None:
                moving.append((view, number))
        return moving

    def move(self, topic: TopicView, partition: int) -> tuple[list[int], list[int]] | None:
        """Return a partition's nodes before and after the requested move that is in progress, if any."""
        assignment = self._guard.catalogue.assignment(topic.groups[partition])
        if assignment is None or assignment.origin is None:
            return None
        nodes_before = [placement.node for placement in assignment.origin.placements]
        return nodes_before, assignment.nodes

    def check_may_move(self) -> None:
        self._guard.require_administrator("move replicas")

    def request_move(self, topic: TopicView, partition: int, nodes: Sequence[int] | None) -> Promise[None]:
        with self._guard.administer(
            "move replicas", topic.name, partition=partition, nodes=f"{nodes!r:.100}"
        ) as audited:
            if pinned_node(topic.settings):
                raise BadRequest(f"{topic.name} is an exclusive queue, which stays on its connection's node")
            return audited.follow(self._broker.topology.request_move(topic.groups[partition], nodes))

    def place_new(self, topic: TopicView, partition: int, nodes: Sequence[int], right: Right) -> Promise[None]:
        """Order the replicas of a partition that the user has just added with `right`. It stays on its hosts."""
        key = self._guard.key(right, topic.name)
        with self._guard.log("place replicas", key, partition=partition, nodes=f"{nodes!r:.100}") as audited:
            return audited.follow(self._broker.topology.place_new(topic.groups[partition], nodes))

    def quorum(self) -> Promise[Quorum]:
        self._require_monitor()
        return self._broker.topology.quorum()

    def peer_addresses(self) -> dict[int, str]:
        self._require_monitor()
        return {node.node_id: node.peer for node in self._guard.catalogue.nodes()}

    async def replica_bytes(self) -> dict[str, dict[int, int]]:
        """Return the log size of each replica on this node, by topic and partition. Only for administrators."""
        self._guard.require_administrator("describe a node's storage")
        size_of = self._broker.topology.replica_bytes
        pacer = self.pacer()
        sizes: dict[str, dict[int, int]] = {}
        topics = await self.topics(right="describe")
        if topics and (offsets := self.offsets_topic()):
            topics.append(offsets)
        for topic in topics:
            sizes[topic.name] = {}
            async for number, group in pacer.each(enumerate(topic.groups)):
                size_bytes = size_of(group)
                if size_bytes is not None:
                    sizes[topic.name][number] = size_bytes
        return sizes

    def coordinator(self, name: str, listener: str) -> int:
        self._guard.require_login()
        return self._broker.topology.coordinator(self._guard.names.qualify(name), listener)

    def controller(self, listener: str) -> int:
        self._guard.require_login()
        return self._broker.topology.controller(listener)

    def _require_monitor(self) -> None:
        if not self._guard.monitors:
            self._guard.require_administrator("describe the quorum")

    def _if_visible(self, topic: Topic, right: Right) -> TopicView | None:
        guard = self._guard
        if topic.internal or not guard.names.has(topic.name) or not guard.may_list(topic.name, right):
            return None
        return _view(guard.names.unqualify(topic.name), topic)


def _view(name: str, topic: Topic) -> TopicView:
    declared = None
    inherited_names: tuple[str, ...] = ()
    if topic.overlay:  # a policy or a cluster default applies
        declared = topic.declared
        inherited_names = inherited(topic.overlay)
    return TopicView(
        name, topic.topic_id, topic.kind, topic.settings, topic.groups, topic.created_ms, declared, inherited_names
    )
