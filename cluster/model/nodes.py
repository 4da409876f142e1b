"""Cluster membership: node ids, addresses and lifecycle states.

AddNode allocates an id, and RegisterNode records each start. A node is active, draining or leaving. A leaving node
is removed once it has no replicas.

A host runs one node, or several as shards. Its id is that of its first shard, whose state the others follow.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Literal

from msgspec import Struct
from msgspec.structs import astuple, replace

from cluster.model.commands import AddNode, AddShard, ChangeNode, RegisterNode, SetLiveness, SetShards
from cluster.model.names import RACK_CHARACTERS_MAX, check_node_name
from plait.common.plural import plural
from plait.wire.errors import AlreadyExists, BadRequest, LimitReached, NotFound

HOSTS_MAX = 64
NODES_MAX = 512
"""Maximum nodes per cluster, counting each shard. Every node has a catalogue replica and links to all others."""
REMOVED_MAX = 100_000
"""Maximum removed node ids that are remembered to keep those nodes from rejoining."""
NODE_ID_MAX = 2**31 - 1
"""Largest node id (Kafka's protocol has 32 bits for it)."""
ADDRESS_CHARACTERS_MAX = 280
"""Maximum length of an address: a 253-character host name, a port and brackets."""

State = Literal["active", "draining", "leaving"]
STATES: tuple[State, ...] = ("active", "draining", "leaving")


class Node(Struct, frozen=True):
    node_id: int
    name: str
    incarnation: int
    """Number of times the node has started."""
    registered_ms: int
    """When the node last started."""
    native: str = ""
    """The client address as host:port, or empty if unknown."""
    peer: str = ""
    """The peer address as host:port, or empty if unknown."""
    rack: str = ""
    disk: int = 0
    """The id of the node's data directory, or 0 if unknown."""
    features: int = 0
    """The highest feature level the node supports."""
    state: State = "active"
    dead: bool = False
    """Whether the node has been unreachable long enough for its replicas to be reassigned."""
    host: int = 0
    """The id of the host's first shard, or 0 if this node is that shard. `host_id` covers both cases."""
    shard: int = 0
    """The node's number within its host. The first shard has 0."""
    shards: int = 1
    """How many shards the host should have."""
    shared_native: str = ""
    """For the first of several shards, the client address that they share."""

    @property
    def host_id(self) -> int:
        return self.host or self.node_id

    def to_row(self) -> list[Any]:
        """Return the field values. A host without shards omits the shard fields."""
        row = list(astuple(self))
        if self.shard != 0 or self.shards > 1:
            return row
        return row[:-4]  # without host, shard, shards and shared_native


class Nodes:
    """The node table. Only the catalogue modifies it."""

    def __init__(self) -> None:
        self._nodes: dict[int, Node] = {}
        self._removed: dict[int, None] = {}
        self._next_id = 1
        self._hosts: dict[int, int] | None = None  # caches `hosts_by_node`

    def __len__(self) -> int:
        return len(self._nodes)

    def get(self, node_id: int) -> Node | None:
        return self._nodes.get(node_id)

    def all(self) -> list[Node]:
        return [self._nodes[node_id] for node_id in sorted(self._nodes)]

    def of_host(self, host: int) -> list[Node]:
        """Return a host's shards in the order in which they joined."""
        return [self._nodes[node] for node, node_host in self.hosts_by_node().items() if node_host == host]

    def hosts_by_node(self) -> Mapping[int, int]:
        """Return each node's host, sorted by node. The mapping is never modified, so callers may keep it."""
        if self._hosts is None:
            self._hosts = {node.node_id: node.host_id for node in self.all()}
        return self._hosts

    def was_removed(self, node_id: int) -> bool:
        """Return whether a node was removed and must not rejoin."""
        return node_id in self._removed

    @property
    def features(self) -> int:
        """The highest feature level supported by all nodes that have ever started."""
        return min((node.features for node in self._nodes.values() if node.incarnation != 0), default=0)

    # Commands. Each validates before modifying the state.

    def bootstrap(self, initial_members: Mapping[int, int], log_time_ms: int) -> None:
        for node_id in initial_members:
            _check_id(node_id)
        for node_id, disk in sorted(initial_members.items()):
            self.put(Node(node_id, f"node-{node_id}", incarnation=0, registered_ms=log_time_ms, disk=disk))

    def by_disk(self, disk: int) -> Node | None:
        return next((node for node in self._nodes.values() if disk and node.disk == disk), None)

    def add(self, command: AddNode, log_time_ms: int) -> Node:
        """Add a joining node under the next unused node id."""
        _check_fields(command.name, command.peer, command.native, command.rack)
        if command.disk < 1:
            raise BadRequest(f"a joining node needs a positive disk id, not {command.disk}; it was not added")
        self._check_room(is_host=not isinstance(command, AddShard))
        node = Node(
            self._next_id,
            command.name,
            incarnation=0,
            registered_ms=log_time_ms,
            native=command.native,
            peer=command.peer,
            rack=command.rack,
            disk=command.disk,
            features=command.features,
        )
        if not isinstance(command, AddShard):
            return self.put(node)
        first = self.find(command.host)
        if first.shard != 0 or first.state == "leaving" or not 0 < command.shard < first.shards:
            raise NotFound(f"host {command.host} takes no shard {command.shard}; it was not added")
        self.put(replace(node, host=first.node_id, shard=command.shard))
        # This gives the new shard the host's state, and marks an older shard with the same number as leaving.
        self.put_host(first)
        return self._nodes[node.node_id]

    def _check_room(self, *, is_host: bool) -> None:
        hosts = sum(1 for node in self._nodes.values() if node.shard == 0)
        if is_host and hosts >= HOSTS_MAX:
            raise LimitReached(
                f"the cluster already has the maximum of {HOSTS_MAX:,} nodes; remove one first", reason="nodes"
            )
        if len(self._nodes) >= NODES_MAX:
            raise LimitReached(
                f"the cluster already has the maximum of {NODES_MAX:,} shards; lower --shards", reason="nodes"
            )

    def check_registration(self, command: RegisterNode) -> Node | None:
        """Raise PlaitError for an invalid registration. Return the node if this is a retry, otherwise None."""
        _check_id(command.node_id)
        _check_fields(command.name, command.peer, command.native, command.rack)
        if self.was_removed(command.node_id):
            raise AlreadyExists(
                f"node {command.node_id} was removed from this cluster and cannot rejoin: start it with "
                "an empty data directory and --join, as a new node"
            )
        existing = self._nodes.get(command.node_id)
        if existing is None:
            self._check_room(is_host=True)
        incarnation = existing.incarnation if existing else 0
        has_start_count = command.start > 0  # with 0, `register` just increments the incarnation
        if existing is not None and has_start_count and command.start == incarnation:
            return existing
        if has_start_count and command.start < incarnation:
            raise AlreadyExists(
                f"node {command.node_id} has been started {plural(incarnation, 'time')}, and this is start "
                f"{command.start}: it was replaced by a later one, or its data directory is an older copy; "
                "it was not registered"
            )
        return None

    def register(self, command: RegisterNode, log_time_ms: int) -> Node:
        """Record a node's start count and addresses after it starts. Call `check_registration` first."""
        existing = self._nodes.get(command.node_id) or Node(
            command.node_id, command.name, incarnation=0, registered_ms=log_time_ms
        )
        return self.put(
            replace(
                existing,
                name=command.name,
                incarnation=command.start or existing.incarnation + 1,
                registered_ms=log_time_ms,
                native=command.native,
                peer=command.peer or existing.peer,
                rack=command.rack,
                features=command.features,
                dead=False,
            )
        )

    def with_liveness(self, command: SetLiveness) -> Node:
        """Return a copy of the node's record with `dead` from `command`, unless the node has since restarted."""
        node = self.find(command.node_id)
        return replace(node, dead=command.dead) if node.incarnation == command.incarnation else node

    def find(self, node_id: int) -> Node:
        node = self._nodes.get(node_id)
        if node is None:
            raise NotFound(f"the cluster has no node {node_id}; nothing was done: see plait cluster status")
        return node

    def with_state(self, command: ChangeNode) -> Node:
        """Return the host's first shard with the state from `command`. Raises NotFound or BadRequest."""
        host_id = self.find(command.node_id).host_id
        node = self.find(host_id)
        for state in STATES:  # unlike `in`, the loop gives a value of the type `State`
            if state == command.state:
                return replace(node, state=state)
        raise BadRequest(f"node state must be one of {', '.join(STATES)}, not {command.state!r}")

    def with_shards(self, command: SetShards) -> Node:
        """Return the host's first shard with the count from `command`. Raises PlaitError."""
        first = self.find(command.host)
        if first.shard != 0 or command.shards < 1:
            raise BadRequest(f"node {command.host} cannot have {command.shards} shards; nothing was changed")
        other_hosts_shards = sum(
            node.shards for node in self._nodes.values() if node.shard == 0 and node is not first
        )
        if other_hosts_shards + command.shards > NODES_MAX:
            raise BadRequest(
                f"a cluster has at most {NODES_MAX:,} shards, and its other hosts have {other_hosts_shards:,}; "
                "lower --shards"
            )
        # A single shard shares no address, and its row in a snapshot has no place for one.
        shared_native = command.shared_native[:ADDRESS_CHARACTERS_MAX] if command.shards > 1 else ""
        return replace(first, shards=command.shards, shared_native=shared_native)

    def put_host(self, first: Node) -> Node:
        """Store a host's first shard, and copy its state and shard count to the host's other shards.

        A shard is marked as leaving instead if its number is beyond that count, or a newer node has replaced it.
        """
        self.put(first)
        shards = self.of_host(first.node_id)
        # Two nodes have the same shard number while one replaces the other. The one that joined last stays.
        newest = {node.shard: node for node in shards}
        for node in shards:
            stays = node.shard < first.shards and newest[node.shard] is node
            self.put(replace(node, shards=first.shards, state=first.state if stays else "leaving"))
        return first

    def remove(self, node_id: int) -> None:
        del self._nodes[node_id]
        self._hosts = None
        self._removed[node_id] = None
        while len(self._removed) > REMOVED_MAX:
            del self._removed[min(self._removed)]

    def revive(self, node: Node) -> None:
        """Store a node as an active, live host without shards, even if it was removed."""
        self._removed.pop(node.node_id, None)
        self.put(replace(node, state="active", dead=False, host=0, shard=0, shards=1, shared_native=""))

    def put(self, node: Node) -> Node:
        self._nodes[node.node_id] = node
        if self._hosts is not None and self._hosts.get(node.node_id) != node.host_id:
            self._hosts = None
        self._next_id = max(self._next_id, node.node_id + 1)
        return node

    def to_snapshot(self) -> tuple[int, list[list[Any]], list[int]]:
        """Return (next node id, the field values of each node, ids of removed nodes)."""
        return self._next_id, [node.to_row() for node in self.all()], sorted(self._removed)

    def restore(self, next_id: int, nodes: Sequence[Sequence[Any]], removed: Sequence[int]) -> None:
        self._next_id = next_id
        self._nodes = {node_id: Node(node_id, *fields) for node_id, *fields in nodes}
        self._removed = dict.fromkeys(removed)
        self._hosts = None


def _check_id(node_id: int) -> None:
    if not (type(node_id) is int and 0 < node_id <= NODE_ID_MAX):
        raise BadRequest(f"node id {node_id}: must be between 1 and {NODE_ID_MAX:,}")


def _check_fields(name: str, peer: str, native: str, rack: str) -> None:
    check_node_name(name)
    if max(len(peer), len(native)) > ADDRESS_CHARACTERS_MAX:
        raise BadRequest(f"an address has at most {ADDRESS_CHARACTERS_MAX} characters; the node was not added")
    if len(rack) > RACK_CHARACTERS_MAX:
        raise BadRequest(f"a rack's name has at most {RACK_CHARACTERS_MAX} characters; the node was not added")
