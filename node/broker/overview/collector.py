"""The cluster-wide overview of queues, topics, groups and connections, collected from all reachable nodes.

Names come from the local catalogue and figures from the leaders' memory, so no quorum is needed.

A destination's `groups` are its partitions' Raft groups. A `Stuck` is a reason why messages are not moving. A
*silent* node is up, but has not responded.

`paced` iterates with pauses, so that a long loop does not block the event loop.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Iterable, Mapping
from contextlib import suppress
from typing import Any, Literal, NamedTuple, Protocol, TypeVar

import trio
from msgspec import Struct, msgpack

from cluster.catalogue.machine import COORDINATOR_TOPIC
from cluster.model.features import LEVEL_11
from node.broker.audit import AuditEntry, AuditLog
from node.broker.exchanges.traffic import ExchangeCounts, ExchangeKey, ExchangeTraffic, add_counts
from node.broker.overview.ack_totals import AckTotals
from node.broker.overview.dead_letter_queues import DeadLetterQueues
from node.broker.overview.declarations import ClientDeclarations, Declared
from node.broker.overview.leader_reports import (
    LEVEL_10_FIELDS,
    GroupReport,
    LeaderReports,
    PartitionReport,
)
from node.broker.overview.results import (
    ConnectionDetails,
    ConnectionInfo,
    Destination,
    Group,
    GroupOffset,
    Overview,
    total,
)
from node.broker.overview.rows import build_destination, group_offsets, sum_traffic
from node.broker.overview.stuck import NO_MAJORITY
from node.broker.results import Stuck
from node.broker.service import BrokerContext, BrokerService, spawned
from plait.wire.errors import BadRequest, NotFound, PlaitError, Unavailable
from replication.peers.channels import Response
from replication.runtime.pacing import paced
from replication.runtime.peer_messages import Message
from replication.runtime.promise import Promise, resolved

T = TypeVar("T")
Offsets = dict[int, set[int]]
"""Maps a partition's Raft group to the offsets that consumer groups have committed in it."""
CHANNEL = "overview"
"""Peer channel."""
PEER_TIMEOUT_MS = 2_000
CACHE_MS = 1_000
CACHE_NS_PER_PARTITION = 600_000
"""The time for which an overview is cached, per partition. Collecting one takes about a tenth of that in CPU.

A large cluster thus caches longer instead of working more. The same time per partition is added to the timeout
for the peers' partition reports.
"""
FALLBACK_MS = 90_000
"""How long an expired overview can stand in for one that is late. It covers a scrape interval of a minute."""


Query = Literal[
    "groups", "readers", "partitions", "connections", "declarations", "audit", "details", "close", "exchanges"
]


class AskOverview(Message):
    """The query's argument and its result are MessagePack payloads. Four queries take an argument:

    - "readers": a topic id
    - "partitions": the `Offsets` whose ages the node should report
    - "details": the name of a protocol
    - "close": a `CloseConnection`
    """

    IGNORES_EXTRA = True
    query: Query


class CloseConnection(NamedTuple):
    node: int
    protocol: str
    number: int
    connected_ms: int
    reason: str


class Gateway(Protocol):
    """`gateways.common.listener.Listener` documents the methods."""

    address: tuple[str, int]

    def list_connections(self, node: int) -> Iterable[ConnectionInfo]: ...
    def details_of(self, number: int) -> dict[str, Any]: ...
    def close_connection(self, number: int, connected_ms: int, reason: str) -> None: ...


class _GroupSurvey(Struct):
    """What the coordinators have reported about the consumer groups."""

    groups: list[GroupReport]
    is_complete: bool
    """Whether every coordinator partition has reported."""
    readers: dict[int, list[GroupReport]]
    """Maps a topic's id to the consumer groups that read the topic."""
    offsets: Offsets
    unresponsive_nodes: set[int]


class ClusterOverview(BrokerService):
    """`Broker.overview`. Its cost depends on the number of partitions, but not on the number of callers."""

    def __init__(self, context: BrokerContext, audit: AuditLog) -> None:
        super().__init__(context)
        self._audit = audit
        self.gateways: dict[str, Gateway] = {}
        """By protocol."""
        self.clock = context.clock
        self._node_id = context.metadata.node_id
        self._leaders = context.rpc.leaders
        self._local = LeaderReports(
            self._catalogue, context.replicas, context.peers, context.clock, context.metadata.node_id
        )
        self.dead_letter_queues = DeadLetterQueues(self._catalogue, context.clock)
        self.client_declarations = ClientDeclarations(self._catalogue)
        self.exchange_traffic = ExchangeTraffic(self._catalogue)
        self._acks = AckTotals()
        self._lock = trio.Lock()
        self._cached: Overview | None = None
        self.collected_ns = 0
        self._expires_ns = 0
        context.peers.serve(CHANNEL, self._serve)

    @spawned("overview")
    async def get(self, is_fresh: bool = False) -> Overview:
        """Return the overview, which is cached for CACHE_MS or longer unless `is_fresh`."""
        async with self._lock:
            if is_fresh or self._cached is None or self.clock.monotonic_ns() >= self._expires_ns:
                began_ns = self.clock.monotonic_ns()
                self._cached = await self._collect()
                self.collected_ns = began_ns
                partitions = sum(destination.partitions for destination in self._cached.destinations)
                cache_ns = max(CACHE_MS * 1_000_000, partitions * CACHE_NS_PER_PARTITION)
                self._expires_ns = self.clock.monotonic_ns() + cache_ns
            return self._cached

    async def recent(self, wait_ms: int) -> tuple[Overview, int] | None:
        """Return the overview and its age in milliseconds.

        If collecting it takes more than `wait_ms`, return the previous overview, or None if that is too old. The
        collection then continues for the next caller.
        """
        with trio.move_on_after(wait_ms / 1_000), suppress(PlaitError):
            await self.get().wait()
        now_ns = self.clock.monotonic_ns()
        if self._cached is None or now_ns >= self._expires_ns + FALLBACK_MS * 1_000_000:
            return None
        return self._cached, (now_ns - self.collected_ns) // 1_000_000

    @spawned("connections")
    async def connections(self) -> list[ConnectionInfo]:
        """List the client connections of all nodes that respond."""
        by_node = await self._ask(self._peers.nodes_up(), "connections", None, list[ConnectionInfo])
        return [connection for node in sorted(by_node) for connection in by_node[node]]

    @spawned("exchange counts")
    async def exchange_counts(self) -> dict[ExchangeKey, ExchangeCounts] | None:
        """Sum the counts of all nodes. Return None if a node does not report."""
        by_node = await self._ask(self._peers.nodes_up(), "exchanges", None, list[ExchangeCounts])
        if self._catalogue.hosts_by_node().keys() - by_node.keys():
            return None
        totals: dict[ExchangeKey, ExchangeCounts] = {}
        for reported in by_node.values():
            async for counts in paced(self.clock, reported):
                add_counts(totals, counts)
        return totals

    @spawned("declarations")
    async def declarations(self) -> list[Declared]:
        """List what the SDK clients of all nodes that respond have declared."""
        by_node = await self._ask(self._peers.nodes_up(), "declarations", None, list[Declared])
        return [declared for node in sorted(by_node) for declared in by_node[node]]

    @spawned("audit log")
    async def audit(self) -> list[AuditEntry]:
        """List the recent entries of all nodes that respond."""
        by_node = await self._ask(self._peers.nodes_up(), "audit", None, list[AuditEntry])
        return [entry for node in sorted(by_node) for entry in by_node[node]]

    @spawned("connection details")
    async def connection_details(self, protocol: str) -> list[ConnectionDetails]:
        """Like `connections`, for one protocol."""
        by_node = await self._ask(self._peers.nodes_up(), "details", protocol, list[ConnectionDetails])
        return [details for node in sorted(by_node) for details in by_node[node]]

    @spawned("close connection")
    async def close_connection(self, connection: ConnectionInfo, reason: str) -> None:
        """Begin to close a connection if it is still open. Rejects with Unavailable."""
        argument = CloseConnection(
            connection.node, connection.protocol, connection.id, connection.connected_ms, reason
        )
        # `_ask` always includes this node, which ignores a request for another node's connection.
        responses = await self._ask({connection.node} - {self._node_id}, "close", argument, bool)
        if connection.node not in responses:
            raise Unavailable(f"node {connection.node}, which has the connection, did not respond; try again")

    def diagnose(self, name: str) -> Promise[list[Stuck]]:
        """Return why a queue or topic is stuck, according to the overview. Rejects with NotFound."""

        def find(overview: Overview) -> list[Stuck]:
            if self._catalogue.topic(name) is None:
                raise NotFound(f"there is no queue or topic {name!r}; check the name")
            return next(
                (destination.stuck for destination in overview.destinations if destination.name == name), []
            )

        return self.get().map(find)

    async def groups_reading(self, topic_id: int) -> set[str]:
        """Return the Kafka groups whose members subscribe to a topic, without the cache."""
        by_node = await self._ask(self._coordinator_peers(), "readers", topic_id, list[str])
        return {name for names in by_node.values() for name in names}

    async def acked(self, name: str) -> int | None:
        """Return how many messages of a queue or topic were acknowledged, if a recent overview says so."""
        destination = await self._recent_destination(name)
        return destination.acked if destination is not None else None

    async def _recent_destination(self, name: str) -> Destination | None:
        recent = await self.recent(PEER_TIMEOUT_MS)
        if recent is None:
            return None
        overview, _ = recent
        return next((destination for destination in overview.destinations if destination.name == name), None)

    async def unread(self, topic: str) -> dict[str, list[Stuck]]:
        """Map each group and stream subscription of a topic to why nothing reads it, from a recent overview."""
        destination = await self._recent_destination(topic)
        if destination is None:
            return {}
        unread_codes = ("no_consumers", "uncommitted", "open_transaction")
        reasons = {}
        for subscription in destination.subscriptions:
            if subscription.kind in ("group", "stream"):
                reasons[subscription.name] = [
                    reason for reason in subscription.stuck if reason.code in unread_codes
                ]
        return reasons

    def _lacks_quorum(self, raft_group: int) -> bool:
        """Return whether this node cannot reach a majority of a Raft group's replicas."""
        nodes = self._nodes(raft_group)
        reachable = [node for node in nodes if self._local.is_up(node)]
        return bool(nodes) and 2 * len(reachable) <= len(nodes)

    def _nodes(self, raft_group: int) -> list[int]:
        """Return the nodes that have a replica of a Raft group. `_leaders.replicas` lists only the other nodes."""
        own = [self._node_id] if self._replicas.group(raft_group) is not None else []
        return [*self._leaders.replicas(raft_group), *own]

    async def _collect(self) -> Overview:
        """Build an overview. Committed offsets come first, so that the partition leaders can report their ages."""
        catalogue = self._catalogue
        up = self._peers.nodes_up()
        survey = await self._survey_groups()
        time_ms = self.clock.wall_ms()
        partitions, silent = await self._survey_partitions(survey, up)
        # Maps each queue that is not expected to have consumers to its purpose, such as "dead_letters".
        purposes = await self.dead_letter_queues.codes()
        destinations = []
        traffic = {}
        # These two collect each consumer group's offsets and its reasons for being stuck, over all its topics.
        positions: defaultdict[str, list[GroupOffset]] = defaultdict(list)
        reasons: defaultdict[str, dict[str, Stuck]] = defaultdict(dict)  # one reason per code
        listed = [topic for topic in catalogue.topics() if not topic.internal]
        async for topic in paced(self.clock, sorted(listed, key=lambda topic: topic.name)):
            # One code for each partition without a report, saying why it has none.
            outages = [self._outage(group, silent) for group in topic.groups if group not in partitions]
            if "no_quorum" in outages and self._metadata.lacks_quorum():
                outages.append(NO_MAJORITY)  # the whole cluster lacks a majority, not only this partition
            reports = [partitions.get(group) for group in topic.groups]
            topic_traffic = sum_traffic(reports)
            if topic_traffic:
                traffic[topic.name] = topic_traffic
            shared = catalogue.subscriptions.of_topic(topic.topic_id)
            replica_count = len(self._nodes(topic.groups[0]))
            readers = survey.readers.get(topic.topic_id, ())
            purpose = purposes.get(topic.name, "")
            row = build_destination(
                topic,
                replica_count,
                reports,
                outages,
                shared,
                readers,
                survey.is_complete,
                time_ms,
                purpose,
                self._acks,
            )
            destinations.append(row)
            for subscription in row.subscriptions:
                if subscription.kind in ("group", "stream"):
                    reasons[subscription.name] |= {reason.code: reason for reason in subscription.stuck}
            for reader in readers:
                positions[reader.name] += group_offsets(topic, reports, reader)
        has_all_partitions = not any(row.unavailable_partitions for row in destinations)
        self._acks.end_overview(is_complete=survey.is_complete and has_all_partitions)
        groups = [_group(group, positions[group.name], reasons[group.name]) for group in survey.groups]
        responding = {self._node_id, *up} - silent
        missing_nodes = sorted(catalogue.hosts_by_node().keys() - responding)
        mismatched = len(catalogue.comparisons.mismatches)
        return Overview(time_ms, destinations, groups, missing_nodes, survey.is_complete, traffic, mismatched)

    async def _survey_groups(self) -> _GroupSurvey:
        catalogue = self._catalogue
        asked = self._coordinator_peers()
        responses = await self._ask(asked, "groups", None, dict[int, list[GroupReport]])
        by_coordinator: dict[int, list[GroupReport]] = {}
        for response in responses.values():
            by_coordinator.update(response)
        coordinators = catalogue.topic(COORDINATOR_TOPIC)
        is_complete = coordinators is None or all(group in by_coordinator for group in coordinators.groups)
        groups = [group for reports in by_coordinator.values() for group in reports]
        groups.sort(key=lambda group: group.name)
        readers: defaultdict[int, list[GroupReport]] = defaultdict(list)
        offsets: Offsets = defaultdict(set)
        async for group in paced(self.clock, groups):
            for topic_id, committed in group.offsets.items():
                topic = catalogue.topic_by_id(topic_id)
                if topic is None or topic.kind != "topic" or topic.internal:
                    continue
                readers[topic_id].append(group)
                for number, raft_group in enumerate(topic.groups):
                    offsets[raft_group].add(committed.get(number, 0))
        return _GroupSurvey(groups, is_complete, readers, offsets, set(asked).difference(responses))

    async def _survey_partitions(
        self, survey: _GroupSurvey, up: list[int]
    ) -> tuple[dict[int, PartitionReport], set[int]]:
        """Return the leaders' reports by Raft group, and the nodes that are up but have not responded."""
        responsive = [node for node in up if node not in survey.unresponsive_nodes]
        arguments = await self._offsets_by_node(survey.offsets, responsive)
        partition_count = sum(len(topic.groups) for topic in self._catalogue.topics())
        extra_ms = partition_count * CACHE_NS_PER_PARTITION // 1_000_000
        responses = await self._ask_each(arguments, "partitions", dict[int, PartitionReport], extra_ms)
        reports: dict[int, PartitionReport] = {}
        for response in responses.values():
            reports.update(response)
        asked = survey.unresponsive_nodes.union(arguments)  # includes the nodes that the group survey gave up on
        silent = asked.difference(responses)
        return reports, silent

    def _outage(self, raft_group: int, silent: set[int]) -> str:
        """Return the code that says why a partition has no report.

        It is "" if a `silent` node has a replica. That node may be the leader, so the partition may be healthy.
        """
        if self._lacks_quorum(raft_group):
            return "no_quorum"
        return "" if silent.intersection(self._leaders.replicas(raft_group)) else "no_leader"

    def _possible_leaders(self, raft_group: int) -> list[int]:
        """Return the nodes that may lead a Raft group."""
        assignment = self._catalogue.assignment(raft_group)
        return [replica.node for replica in (*assignment.target, *assignment.leaving)] if assignment else []

    def _coordinator_peers(self) -> list[int]:
        topic = self._catalogue.topic(COORDINATOR_TOPIC)
        if topic is None:
            return []
        holders = {node for raft_group in topic.groups for node in self._possible_leaders(raft_group)}
        return [node for node in self._peers.nodes_up() if node in holders]

    async def _offsets_by_node(self, offsets: Offsets, peers: list[int]) -> dict[int, Offsets]:
        """Split the offsets by the nodes that hold their partitions. Peers without any partition are left out."""
        replicas_on = self._catalogue.assignments.replicas_on
        # Every node has a replica of the catalogue, so only a node with more than one replica holds a partition.
        holders = [node for node in peers if replicas_on(node) > 1]
        by_node: dict[int, Offsets] = {node: {} for node in (self._node_id, *holders)}
        async for raft_group, wanted in paced(self.clock, offsets.items()):
            for node in self._possible_leaders(raft_group):
                if node in by_node:
                    by_node[node][raft_group] = wanted
        return by_node

    async def _ask(self, peers: Iterable[int], query: Query, argument: Any, result_type: type[T]) -> dict[int, T]:
        """Return the response of this node and of each of `peers` that gives one."""
        return await self._ask_each(dict.fromkeys((self._node_id, *peers), argument), query, result_type)

    async def _ask_each(
        self, arguments: Mapping[int, Any], query: Query, result_type: type[T], extra_ms: int = 0
    ) -> dict[int, T]:
        calls = {
            node: self._peers.call(
                node,
                CHANNEL,
                AskOverview(query).to_head(),
                [msgpack.encode(argument)],
                PEER_TIMEOUT_MS + extra_ms,
            )
            for node, argument in arguments.items()
            if node != self._node_id
        }
        responses = {self._node_id: await self._handle(query, arguments[self._node_id])}
        for node, call in calls.items():
            try:
                _, payload = await call.wait()
                responses[node] = msgpack.decode(payload, type=result_type)
            except PlaitError:
                continue
        return responses

    def _handle(self, request: Query, argument: Any) -> Awaitable[Any]:
        match request:
            case "groups":
                return self._local.groups()
            case "readers":
                return self._local.readers(argument)
            case "partitions":
                return self._local.partitions(argument)
            case "connections":
                return self._local_connections()
            case "exchanges":
                return resolved(self.exchange_traffic.all()).wait()
            case "declarations":
                return resolved(self.client_declarations.all()).wait()
            case "audit":
                return resolved(self._audit.recent()).wait()
            case "details":
                return self._local_details(argument)
            case "close":
                return self._close(CloseConnection(*argument))
        raise BadRequest(f"unknown request {request!r:.60} on channel {CHANNEL}")

    async def _local_connections(self) -> list[ConnectionInfo]:
        listed = (
            connection
            for gateway in self.gateways.values()
            for connection in gateway.list_connections(self._node_id)
        )
        return [connection async for connection in paced(self.clock, listed)]

    async def _local_details(self, protocol: str) -> list[ConnectionDetails]:
        gateway = self.gateways.get(protocol)
        if gateway is None:
            return []
        listed = paced(self.clock, gateway.list_connections(self._node_id))
        return [ConnectionDetails(connection, gateway.details_of(connection.id)) async for connection in listed]

    async def _close(self, request: CloseConnection) -> bool:
        if request.node == self._node_id and request.protocol in self.gateways:
            self.gateways[request.protocol].close_connection(request.number, request.connected_ms, request.reason)
        return True

    @spawned("overview report")
    async def _serve(self, node: int, head: list[Any], payload: memoryview) -> Response:
        """Answer a peer. While older nodes are in the cluster, reports are cut to the fields that those know."""
        query = AskOverview.from_head(head).query
        result = await self._handle(query, msgpack.decode(payload))
        if query == "partitions" and self._catalogue.features < LEVEL_11:
            result = {group: report[:LEVEL_10_FIELDS] for group, report in result.items()}
        return [], [msgpack.encode(result)]


def _group(report: GroupReport, offsets: list[GroupOffset], reasons: dict[str, Stuck]) -> Group:
    topics = list(dict.fromkeys(offset.topic for offset in offsets))
    lag = total(offset.lag for offset in offsets)
    stuck = list(reasons.values())
    if "no_consumers" in reasons:  # "no_members" would only repeat it
        stuck = [reason for reason in stuck if reason.code != "no_members"]
    return Group(report.name, report.protocol, report.state, report.members, topics, lag, offsets, stuck)
