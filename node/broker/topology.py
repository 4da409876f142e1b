"""Where partitions, coordinators and listeners are, from this node's own knowledge, which may be stale.

A `group` is the id of a Raft group, such as a partition's. A *listener* is a node's port for one protocol.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar
from zlib import crc32

from msgspec import Struct

from cluster.catalogue.machine import METADATA_GROUP
from cluster.catalogue.replica_plans import ReplicaPlans
from cluster.model.move_commands import RequestMove
from cluster.placement.assignment import Assignment, Placement
from cluster.placement.leader_lookup import Leader
from cluster.placement.leaders import choose_leader
from node.broker.service import BrokerContext, BrokerService, spawned
from node.coordinator.registry import coordinator_of
from node.metadata.quorum import Quorum
from node.raft_groups.announcements import Address, Announcements
from node.raft_groups.registry import GroupRegistry
from node.routing.failover import through_failover
from plait.wire.errors import NotFound, NotLeader, PlaitError
from replication.runtime.pacing import Pacer
from replication.runtime.promise import Promise

T = TypeVar("T")


class Endpoint(Struct, frozen=True):
    """The advertised address of one listener of a node."""

    node_id: int
    host: str
    port: int
    rack: str


class Topology(BrokerService):
    """The service at `Broker.topology`. Only the methods that return a promise contact another node."""

    def __init__(
        self,
        context: BrokerContext,
        announcements: Announcements,
        groups: GroupRegistry,
        is_healthy: Callable[[int], bool],
    ) -> None:
        super().__init__(context)
        self.node_id = context.metadata.node_id
        self.advertise = announcements.advertise
        self.discourage = announcements.discourage
        self.listeners_opened = announcements.listeners_opened
        self.is_up = announcements.is_up
        self.nodes_of_group = context.metadata.leader_hints.nodes_of
        self.skippable = context.metadata.outages.skippable  # finds unavailable groups that a request may skip
        self._groups = groups
        self._is_healthy = is_healthy
        self._announcements = announcements

    def pacer(self) -> Pacer:
        return Pacer(self._clock)

    def refresh(self, name: str = "") -> Promise[None]:
        """Bring the local catalogue up to date."""
        return self._spawn("refresh", self._metadata.read_barrier(name))

    def is_known_to_exist(self, topic_id: int) -> bool:
        """Return whether the local catalogue describes a topic or queue correctly without `refresh`."""
        return self._metadata.is_known_to_exist(self._catalogue.topic_by_id(topic_id))

    async def through_election(self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeat an idempotent request while the catalogue elects a leader, unless this node lacks a majority."""

        def gives_up(error: PlaitError) -> bool:
            # `searched_ms` is how long the attempt itself has looked for a leader.
            has_already_waited = isinstance(error, NotLeader) and error.searched_ms > 0
            return self._metadata.lacks_quorum() or has_already_waited

        return await through_failover(self._clock, attempt, gives_up)

    def quorum(self) -> Promise[Quorum]:
        return self._spawn("quorum", self._metadata.quorum())

    @spawned("move")
    async def request_move(self, group: int, nodes: Sequence[int] | None) -> None:
        """Start to move a partition to `nodes`, with the preferred leader first, or cancel its move with None.

        Fails with BadRequest if the nodes cannot take it, or if there is no move to cancel.
        """
        assignment = self._assignment(group)
        placements = list(assignment.placements)
        if nodes is not None:
            placements = ReplicaPlans(self._catalogue, self._peers.is_up).requested_placement(assignment, nodes)
        await self._move(group, assignment, placements, replicas=len(nodes or ()))

    @spawned("place")
    async def place_new(self, group: int, nodes: Sequence[int]) -> None:
        """Put a new partition on `nodes`, with the preferred leader first.

        They must be on the hosts that have its replicas already, so unlike `request_move` this accepts dead nodes.
        """
        placements = [Placement(node, votes=True) for node in nodes]
        await self._move(group, self._assignment(group), placements, replicas=len(nodes))

    def _assignment(self, group: int) -> Assignment:
        assignment = self._catalogue.assignment(group)
        if assignment is None:
            raise NotFound("the topic was deleted; nothing was changed")
        return assignment

    async def _move(self, group: int, assignment: Assignment, placements: list[Placement], replicas: int) -> None:
        """With `replicas` 0, this cancels the move. The epoch makes it fail if the assignment has changed."""
        encoded_placements = [[node, int(is_voter)] for node, is_voter in placements]
        await self._metadata.submit(
            RequestMove(
                group,
                assignment.epoch,
                encoded_placements,
                renew=[],
                log_time_ms=self._clock.wall_ms(),
                replicas=replicas,
            )
        )

    def endpoints(self, listener: str) -> list[Endpoint]:
        """List the nodes that have a listener and are up, or were a moment ago, by node id.

        If this node knows no leader of the catalogue, it may be the one that is cut off. It then also lists the
        nodes that it cannot reach, so that clients can move to them.
        """
        announcements = self._announcements
        knows_catalogue_leader = announcements.leader(METADATA_GROUP).node_id != 0
        address_of = announcements.recent_address if knows_catalogue_leader else announcements.last_address
        return self._endpoints(listener, address_of)

    def _endpoints(self, listener: str, address_of: Callable[[int, str], Address | None]) -> list[Endpoint]:
        endpoints = []
        for node in self._catalogue.nodes():
            address = address_of(node.node_id, listener)
            if address:
                host, port = address
                endpoints.append(Endpoint(node.node_id, host, port, node.rack))
        return endpoints

    def leader(self, group: int, listener: str) -> Leader:
        """Return the node that a listener's clients should use for a Raft group, or node 0 if it has no leader.

        If the leader lacks the listener, this is a node that has it and forwards the requests.
        """
        leader = self._announcements.leader(group)
        if not leader.node_id or self._announcements.address(leader.node_id, listener):
            return leader
        endpoints = self._endpoints(listener, self._announcements.address)
        if not endpoints:
            return Leader(node_id=0, term=leader.term)
        forwarder = endpoints[group % len(endpoints)]  # spreads the groups over the nodes
        return Leader(forwarder.node_id, leader.term)

    def wanted_leader(self, group: int) -> int:
        """Return the node that should lead a partition while all nodes are healthy, or 0 if it was deleted."""
        goals = self._catalogue.leader_goals(group)
        if goals is None:
            return 0
        current_leader = self._announcements.leader(group).node_id
        return choose_leader(goals, is_healthy=lambda node: True, current=current_leader)

    def is_in_rack(self, rack: str) -> bool:
        return bool(rack) and rack == self._catalogue.rack_of(self.node_id)

    def read_replicas(self, group: int, rack: str, offset: int, listener: str) -> list[int]:
        """As the leader, return the nodes of the followers from which a client in `rack` can read."""
        partition = self._replicas.partition_of(group)  # this node's replica, whose `failure` is None if it leads
        if partition is None or partition.failure is not None:
            return []
        if not partition.state.start_offset <= offset <= partition.state.next_offset:
            return []
        return [
            node
            for node in partition.readable_followers()
            if self._catalogue.rack_of(node) == rack
            and self._announcements.address(node, listener)
            and self._may_have_readers(group, node)
        ]

    def has_records(self, group: int, offset: int, uncommitted: bool) -> bool:
        """Return whether this node's replica has records to read at or after an offset."""
        partition = self._replicas.partition_of(group)
        return partition is not None and offset < partition.fetches.end_offset(uncommitted)

    def follower_serves(self, group: int) -> bool:
        """Return whether this node has a follower that should serve readers."""
        partition = self._replicas.partition_of(group)
        if partition is None or not self._may_have_readers(group, self.node_id):
            return False
        return partition.is_current_follower()

    def _may_have_readers(self, group: int, node: int) -> bool:
        """Return whether follower reads are on, and the node's replica is not about to be removed."""
        assignment = self._catalogue.assignment(group)
        if assignment is None or not self._catalogue.settings.follower_reads:
            return False
        return any(replica.node == node for replica in assignment.target)

    def nearer_address(self, rack: str, client: str) -> str:
        """Return the native address of a healthy host in a client's rack, or "" if the client should stay."""
        if not rack or self.is_in_rack(rack):
            return ""
        in_rack = [host for host in self._catalogue.hosts() if host.rack == rack and host.native]
        healthy = [host.native for host in in_rack if self._is_healthy(host.node_id)]
        return healthy[crc32(client.encode()) % len(healthy)] if healthy else ""

    def coordinator(self, name: str, listener: str) -> int:
        """Return the node for a consumer group or transaction, like `leader`. Raises Unavailable."""
        return self.leader(coordinator_of(self._catalogue, name), listener).node_id

    def controller(self, listener: str) -> int:
        """Return the node that leads the catalogue, or one that forwards to it, like `leader`."""
        return self.leader(METADATA_GROUP, listener).node_id

    def is_being_removed(self) -> bool:
        node = self._catalogue.node(self.node_id)
        return node is None or node.state == "leaving"

    def replica_bytes(self, group: int) -> int | None:
        """Return the size of a Raft group's log on this node, or None if the node has no replica."""
        logs = [self._groups.log_of(group, replica).statistics() for replica in self._groups.replicas_of(group)]
        if not logs:
            return None
        return sum(log.segment_bytes + log.memory_bytes for log in logs)  # entries in memory are in the WAL
