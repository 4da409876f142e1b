"""The join handshake, by which a new node gets its id from any cluster member.

    new node ── JOIN ──> member      disk id and addresses
             <── CHALLENGE ──        guards against replay (see auth.py)
             ── CONFIRM ──>
             <── JOINED ──           node id, cluster id and peer addresses (or REFUSED)

Joining is idempotent: the same disk always gets the same id. A node that already has an id sends it and learns
whether it belongs to this cluster.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import Struct, field

from replication.peers.auth import Authenticator
from replication.peers.connection import receive_handshake, send_handshake
from replication.peers.protocol import (
    CLUSTER_ID_LENGTH_MAX,
    REFUSED,
    VERSION_MAX,
    VERSION_MIN,
    HandshakeReader,
    Refusal,
    RemoteRefusal,
    confirm_header,
    in_range,
    version_refusal,
)
from replication.runtime.environment import Stream

MAGIC = "plait join"
"""Magic string that identifies a JOIN."""
JOIN = 5
JOINED = 6
CHALLENGE = 7
TEXT_CHARACTERS_MAX = 280
"""Maximum characters in each string of a JOIN."""
NODES_MAX = 64
"""Maximum nodes listed in a JOINED."""


class Join(Struct, frozen=True):
    """A node's request to join the cluster."""

    disk: int
    """Id of the node's data directory."""
    name: str
    peer: str
    """Advertised peer address, as host:port."""
    native: str
    """Advertised client address, as host:port, or empty if not given."""
    rack: str
    features: int
    cluster: str = ""
    """Id of the cluster that the node already belongs to, or empty if none."""
    node: int = 0
    """The node's existing id, or 0 if none."""
    min_version: int = VERSION_MIN
    max_version: int = VERSION_MAX
    extras: dict[str, Any] = field(default_factory=dict)

    def to_header(self) -> list[Any]:
        head: list[Any] = [JOIN, MAGIC, self.min_version, self.max_version, self.disk, self.name, self.peer]
        return [*head, self.native, self.rack, self.features, self.cluster, self.node, self.extras]


class Joined(Struct, frozen=True):
    """The response to a successful join."""

    version: int
    cluster: str
    """The cluster id used in peer handshakes."""
    node: int
    """The id assigned to the joining node."""
    addresses: Mapping[int, str]
    """Peer address (host:port) by node id."""
    extras: dict[str, Any] = field(default_factory=dict)

    def to_header(self) -> list[Any]:
        nodes = [[node, address] for node, address in sorted(self.addresses.items())]
        return [JOINED, self.version, self.cluster, self.node, nodes, self.extras]


def challenge_header() -> list[Any]:
    return [CHALLENGE, {}]


def is_join(head: list[Any]) -> bool:
    return len(head) > 1 and head[0] == JOIN and head[1] == MAGIC


def read_join(head: list[Any]) -> Join:
    """Parse a JOIN. Raises Refusal."""
    match head[2:]:
        case [int(min_version), int(max_version), *_] if min_version > VERSION_MAX or max_version < VERSION_MIN:
            raise version_refusal(min_version, max_version)
        case [
            int(min_version),
            int(max_version),
            int(disk),
            str(name),
            str(peer),
            str(native),
            str(rack),
            int(features),
            str(cluster),
            int(node),
            dict(extras),
        ]:
            texts, numbers = (name, peer, native, rack, cluster), (min_version, max_version, disk, features, node)
            if in_range(numbers) and max(map(len, texts)) <= TEXT_CHARACTERS_MAX:
                return Join(
                    disk, name, peer, native, rack, features, cluster, node, min_version, max_version, extras
                )
    raise Refusal("malformed", "malformed JOIN message; the connection ends")


def read_challenge(head: list[Any]) -> dict[str, Any]:
    """Parse a CHALLENGE and return its optional fields. Raises Refusal if refused or malformed."""
    match head:
        case [int(kind), str(code), str(message), *_] if kind == REFUSED:
            raise RemoteRefusal(code, message)
        case [int(kind), dict(extras)] if kind == CHALLENGE:
            return extras
    raise Refusal(
        "malformed",
        "expected a CHALLENGE message; check that --join names a node's peer address, not its client port",
    )


def read_joined(head: list[Any]) -> Joined:
    """Parse a JOINED. Raises RemoteRefusal for REFUSED, Refusal if malformed."""
    match head:
        case [int(kind), str(code), str(message), *_] if kind == REFUSED:
            raise RemoteRefusal(code, message)
        case [int(kind), int(version), str(cluster), int(node), [*nodes], dict(extras)] if kind == JOINED:
            addresses = _addresses(nodes)
            named = 0 < len(cluster) <= CLUSTER_ID_LENGTH_MAX
            if named and addresses is not None and in_range((version, node)) and node:
                return Joined(version, cluster, node, addresses, extras)
    raise Refusal("malformed", "expected a valid JOINED message; the connection ends")


def _addresses(nodes: list[Any]) -> dict[int, str] | None:
    found: dict[int, str] = {}
    for each in nodes[: NODES_MAX + 1]:
        match each:
            case [int(node), str(address)] if in_range((node,)) and len(address) <= TEXT_CHARACTERS_MAX:
                found[node] = address
            case _:
                return None
    return found if len(nodes) <= NODES_MAX else None


async def request_join(stream: Stream, join: Join, auth: Authenticator) -> Joined:
    """Run the join handshake on a new, single-use connection. Raises Refusal or a stream error."""
    reader = HandshakeReader()
    await send_handshake(stream, auth, join.to_header())
    await receive_handshake(stream, reader, auth, read_challenge)
    await send_handshake(stream, auth, confirm_header())
    return await receive_handshake(stream, reader, auth, read_joined)
