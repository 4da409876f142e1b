"""The cluster-wide overview of queues, topics, groups and connections, collected from all reachable nodes.

Names come from the local catalogue and figures from the leaders' memory, so no quorum is needed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Iterable, Mapping
from contextlib import suppress
from typing import Any, Literal, NamedTuple, Protocol, TypeVar

import trio
from msgspec import msgpack

from cluster.catalogue.machine import COORDINATOR_TOPIC
from cluster.model.features import LEVEL_7, LEVEL_8
from node.broker.audit import AuditEntry, AuditLog
from node.broker.overview.ack_totals import AckTotals
from node.broker.overview.dead_letter_queues import DeadLetterQueues
from node.broker.overview.declarations import ClientDeclarations, Declared
from node.broker.overview.leader_reports import (
    LEVEL_6_FIELDS,
    LEVEL_6_GROUP_FIELDS,
    LEVEL_7_FIELDS,
    GroupReport,
    LeaderReports,
    PartitionReport,
)
from node.broker.overview.results import ConnectionDetails, ConnectionInfo, Group, GroupOffset, Overview, total
from node.broker.overview.rows import build_destination, group_offsets, sum_traffic
from node.broker.overview.stuck import NO_MAJORITY
from node.broker.results import Stuck
from node.broker.service import BrokerContext, BrokerService, spawned
from plait.wire.errors import BadRequest, NotFound, PlaitError, Unavailable
from replication.peers.channels import Response
from replication.peers.messages import Message
from replication.runtime.pacing import paced
from replication.runtime.promise import Promise, resolved

T = TypeVar("T")
Offsets = dict[int, set[int]]
"""Committed offsets, by Raft group."""
CHANNEL = "overview"
"""Peer channel. A node of an older version refuses it, and is listed as missing."""
PEER_TIMEOUT_MS = 2_000
CACHE_MS = 1_000
CACHE_NS_PER_PARTITION = 600_000
"""About ten times the CPU cost of a partition, so a large cluster caches longer instead of working more.

A peer gets as much time in addition to PEER_TIMEOUT_MS to report its partitions.
"""
FALLBACK_MS = 90_000
"""How long an expired overview can stand in for one that is late. It covers a scrape interval of a minute."""


Query = Literal["groups", "readers", "partitions", "connections", "declarations", "audit", "details", "close"]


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
        self._acks = AckTotals()
        self._lock = trio.Lock()
        self._cached: Overview | None = None
        self.collected_ns = self._expires_ns = 0
        context.peers.serve(CHANNEL, self._serve)

    @spawned("overview")
    async def get(self, is_fresh: bool = False) -> Overview:
        """Return the overview, which is cached for CACHE_MS or longer unless `is_fresh`."""
        async with self._lock:
            if is_fresh or self._cached is None or self.clock.monotonic_ns() >= self._expires_ns:
                began_ns = self.clock.monotonic_ns()
                self._cached, self.collected_ns = await self._collect(), began_ns
                partitions = sum(each.partitions for each in self._cached.destinations)
                cache_ns = max(CACHE_MS * 1_000_000, partitions * CACHE_NS_PER_PARTITION)
                self._expires_ns = self.clock.monotonic_ns() + cache_ns
            return self._cached

    async def recent(self, wait_ms: int) -> tuple[Overview, int] | None:
        """Return the overview and its age in milliseconds, or the previous one if it takes more than `wait_ms`.

        The collection then continues for the next caller. Returns None if the previous one is too old.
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
        found = await self._ask(self._peers.nodes_up(), "connections", None, list[ConnectionInfo])
        return [each for node in sorted(found) for each in found[node]]

    @spawned("declarations")
    async def declarations(self) -> list[Declared]:
        """List what the SDK clients of all nodes that respond have declared."""
        found = await self._ask(self._peers.nodes_up(), "declarations", None, list[Declared])
        return [declared for node in sorted(found) for declared in found[node]]

    @spawned("audit log")
    async def audit(self) -> list[AuditEntry]:
        """List the recent entries of all nodes that respond."""
        found = await self._ask(self._peers.nodes_up(), "audit", None, list[AuditEntry])
        return [each for node in sorted(found) for each in found[node]]

    @spawned("connection details")
    async def connection_details(self, protocol: str) -> list[ConnectionDetails]:
        """Like `connections`, for one protocol."""
        found = await self._ask(self._peers.nodes_up(), "details", protocol, list[ConnectionDetails])
        return [each for node in sorted(found) for each in found[node]]

    @spawned("close connection")
    async def close_connection(self, found: ConnectionInfo, reason: str) -> None:
        """Begin to close a connection if it is still open. Rejects with Unavailable."""
        argument = CloseConnection(found.node, found.protocol, found.id, found.connected_ms, reason)
        if found.node not in await self._ask({found.node} - {self._node_id}, "close", argument, bool):
            raise Unavailable(f"node {found.node}, which has the connection, did not respond; try again")

    def diagnose(self, name: str) -> Promise[list[Stuck]]:
        """Return why a queue or topic is stuck, according to the overview. Rejects with NotFound."""

        def find(overview: Overview) -> list[Stuck]:
            if self._catalogue.topic(name) is None:
                raise NotFound(f"there is no queue or topic {name!r}; check the name")
            return next((each.stuck for each in overview.destinations if each.name == name), [])

        return self.get().map(find)

    async def groups_reading(self, topic_id: int) -> set[str]:
        """Return the Kafka groups whose members subscribe to a topic, without the cache."""
        found = await self._ask(self._coordinator_peers(), "readers", topic_id, list[str])
        return {name for names in found.values() for name in names}

    async def acked(self, name: str) -> int | None:
        recent = await self.recent(PEER_TIMEOUT_MS)
        return next((each.acked for each in recent[0].destinations if each.name == name), None) if recent else None

    async def unread(self, topic: str) -> dict[str, list[Stuck]]:
        """Return why the groups and stream subscriptions of a topic are not read, from a recent overview."""
        recent = await self.recent(PEER_TIMEOUT_MS)
        rows = [each for each in recent[0].destinations if each.name == topic] if recent else []
        return {
            each.name: [reason for reason in each.stuck if reason.code in ("no_consumers", "uncommitted")]
            for row in rows
            for each in row.subscriptions
            if each.kind in ("group", "stream")
        }

    def _lacks_quorum(self, group: int) -> bool:
        """Return whether this node cannot reach a majority of a Raft group's replicas."""
        nodes = self._nodes(group)
        return bool(nodes) and 2 * sum(map(self._local.is_up, nodes)) <= len(nodes)

    def _nodes(self, group: int) -> list[int]:
        own = [self._node_id] if self._replicas.group(group) is not None else []
        return [*self._leaders.replicas(group), *own]

    async def _collect(self) -> Overview:
        """Ask for the committed offsets first, so that the partition leaders can report their ages."""
        catalogue, up = self._catalogue, self._peers.nodes_up()
        asked = self._coordinator_peers()
        coordinators = await self._ask(asked, "groups", None, dict[int, list[GroupReport]])
        merged = {group: found for each in coordinators.values() for group, found in each.items()}
        coordinator_topic = catalogue.topic(COORDINATOR_TOPIC)
        complete = coordinator_topic is None or all(group in merged for group in coordinator_topic.groups)
        groups = sorted((each for found in merged.values() for each in found), key=lambda each: each.name)
        readers: defaultdict[int, list[GroupReport]] = defaultdict(list)
        offsets: defaultdict[int, set[int]] = defaultdict(set)
        async for group in paced(self.clock, groups):
            for topic in filter(None, map(catalogue.topic_by_id, group.offsets)):
                if topic.kind == "topic":
                    readers[topic.topic_id].append(group)
                    for number, raft_group in enumerate(topic.groups):
                        offsets[raft_group].add(group.offsets[topic.topic_id].get(number, 0))
        time_ms = self.clock.wall_ms()
        unresponsive = set(asked).difference(coordinators)
        arguments = await self._offsets_by_node(offsets, [node for node in up if node not in unresponsive])
        extra_ms = sum(len(each.groups) for each in catalogue.topics()) * CACHE_NS_PER_PARTITION // 1_000_000
        leaders = await self._ask_each(arguments, "partitions", dict[int, PartitionReport], extra_ms)
        partitions = {group: report for each in leaders.values() for group, report in each.items()}
        silent = unresponsive.union(arguments).difference(leaders)
        destinations, positions = [], defaultdict[str, list[GroupOffset]](list)
        traffic, purposes = {}, await self.dead_letter_queues.codes()
        reasons = defaultdict[str, dict[str, Stuck]](dict)
        listed = sorted((each for each in catalogue.topics() if not each.internal), key=lambda each: each.name)
        async for topic in paced(self.clock, listed):
            outages = [self._outage(group, silent) for group in topic.groups if group not in partitions]
            if "no_quorum" in outages and self._metadata.lacks_quorum():
                outages.append(NO_MAJORITY)
            reports = [partitions.get(group) for group in topic.groups]
            if counted := sum_traffic(reports):
                traffic[topic.name] = counted
            shared = catalogue.subscriptions.of_topic(topic.topic_id)
            replicas, reading = len(self._nodes(topic.groups[0])), readers.get(topic.topic_id, ())
            purpose = purposes.get(topic.name, "")
            row = build_destination(
                topic, replicas, reports, outages, shared, reading, complete, time_ms, purpose, self._acks
            )
            destinations.append(row)
            for subscription in row.subscriptions:
                if subscription.kind in ("group", "stream"):
                    reasons[subscription.name] |= {each.code: each for each in subscription.stuck}
            for group in reading:
                positions[group.name] += group_offsets(topic, reports, group)
        self._acks.end_overview(
            is_complete=complete and not any(row.unavailable_partitions for row in destinations)
        )
        return Overview(
            time_ms,
            destinations,
            [_group(each, positions[each.name], reasons[each.name]) for each in groups],
            sorted(catalogue.hosts_by_node().keys() - ({self._node_id, *up} - silent)),
            complete,
            traffic,
        )

    def _outage(self, group: int, silent: set[int]) -> str:
        """Return why a partition has no report, or "" if a `silent` node, which is up, may be its leader."""
        if self._lacks_quorum(group):
            return "no_quorum"
        return "" if silent.intersection(self._leaders.replicas(group)) else "no_leader"

    def _holders(self, group: int) -> list[int]:
        """Return the nodes that may lead a Raft group."""
        assignment = self._catalogue.assignment(group)
        return [each.node for each in (*assignment.target, *assignment.leaving)] if assignment else []

    def _coordinator_peers(self) -> list[int]:
        topic = self._catalogue.topic(COORDINATOR_TOPIC)
        holders = {node for group in (topic.groups if topic else ()) for node in self._holders(group)}
        return [node for node in self._peers.nodes_up() if node in holders]

    async def _offsets_by_node(self, offsets: Offsets, peers: list[int]) -> dict[int, Offsets]:
        """Give this node, and each peer that has a partition, the offsets in its own."""
        replicas_on = self._catalogue.assignments.replicas_on
        holders = [node for node in peers if replicas_on(node) > 1]  # every node has the catalogue
        found: dict[int, Offsets] = {node: {} for node in (self._node_id, *holders)}
        async for group, wanted in paced(self.clock, offsets.items()):
            for node in self._holders(group):
                if node in found:
                    found[node][group] = wanted
        return found

    async def _ask(self, peers: Iterable[int], request: Query, argument: Any, result: type[T]) -> dict[int, T]:
        """Return the response of this node and of each of `peers` that gives one."""
        return await self._ask_each(dict.fromkeys((self._node_id, *peers), argument), request, result)

    async def _ask_each(
        self, arguments: Mapping[int, Any], request: Query, result: type[T], extra_ms: int = 0
    ) -> dict[int, T]:
        calls = {
            node: self._peers.call(
                node,
                CHANNEL,
                AskOverview(request).to_head(),
                [msgpack.encode(argument)],
                PEER_TIMEOUT_MS + extra_ms,
            )
            for node, argument in arguments.items()
            if node != self._node_id
        }
        responses = {self._node_id: await self._handle(request, arguments[self._node_id])}
        for node, call in calls.items():
            try:
                responses[node] = msgpack.decode((await call.wait())[1], type=result)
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
        listed = (each for gateway in self.gateways.values() for each in gateway.list_connections(self._node_id))
        return [each async for each in paced(self.clock, listed)]

    async def _local_details(self, protocol: str) -> list[ConnectionDetails]:
        gateway = self.gateways.get(protocol)
        if gateway is None:
            return []
        listed = paced(self.clock, gateway.list_connections(self._node_id))
        return [ConnectionDetails(each, gateway.details_of(each.id)) async for each in listed]

    async def _close(self, request: CloseConnection) -> bool:
        if request.node == self._node_id and request.protocol in self.gateways:
            self.gateways[request.protocol].close_connection(request.number, request.connected_ms, request.reason)
        return True

    @spawned("overview report")
    async def _serve(self, node: int, head: list[Any], payload: memoryview) -> Response:
        query = AskOverview.from_head(head).query
        result = await self._handle(query, msgpack.decode(payload))
        if query == "partitions" and self._catalogue.features < LEVEL_8:
            known = LEVEL_6_FIELDS if self._catalogue.features < LEVEL_7 else LEVEL_7_FIELDS
            result = {group: report[:known] for group, report in result.items()}
        if query == "groups" and self._catalogue.features < LEVEL_7:
            result = {group: [each[:LEVEL_6_GROUP_FIELDS] for each in found] for group, found in result.items()}
        return [], [msgpack.encode(result)]


def _group(report: GroupReport, offsets: list[GroupOffset], reasons: dict[str, Stuck]) -> Group:
    topics, lag = list(dict.fromkeys(each.topic for each in offsets)), total(each.lag for each in offsets)
    stuck = [each for code, each in reasons.items() if code != "no_members" or "no_consumers" not in reasons]
    return Group(report.name, report.protocol, report.state, report.members, topics, lag, offsets, stuck)
