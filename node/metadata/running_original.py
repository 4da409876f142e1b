"""Refuses to start on a copy of a running node's data directory.

Peers would take the copy for a restart, and then refuse the original, which has the newer data. So a node whose
address has changed first sends a handshake with its own node id to its old address. If the original still runs
there, it sees its own id and refuses with the code "self", which no other node does.
"""

from __future__ import annotations

from contextlib import suppress

import trio

from node.metadata.identity import NodeIdentity
from plait.wire.addresses import split_address
from plait.wire.errors import AlreadyExists
from replication.peers.auth import DIALER, Authenticator, ClusterKey
from replication.peers.connection import receive_handshake, send_handshake
from replication.peers.protocol import CONTROL, HandshakeReader, Hello, Identity, Refusal, read_welcome
from replication.runtime.environment import Environment

TIMEOUT_S = 2


async def check_original_has_stopped(
    environment: Environment, identity: NodeIdentity, address: str, key: ClusterKey | None
) -> None:
    """Raise AlreadyExists if this node still answers at an earlier address."""
    earlier = identity.addresses.get(identity.node_id, address)
    if earlier != address and await _answers_at(environment, identity, earlier, key):
        raise AlreadyExists(
            f"node {identity.node_id} is still running at {earlier}, so this data directory is an outdated copy; "
            "to add a node, use an empty directory and --join; to move this one, stop it and copy it again"
        )


async def _answers_at(
    environment: Environment, identity: NodeIdentity, address: str, key: ClusterKey | None
) -> bool:
    auth = Authenticator(key, DIALER, environment.random)
    sender = Identity(identity.cluster, identity.node_id, store_incarnation=0)
    hello = Hello(sender, process=0, kind=CONTROL, target=identity.node_id)
    with trio.move_on_after(TIMEOUT_S), suppress(OSError, trio.BrokenResourceError):
        stream = await environment.network.connect(*split_address(address))
        try:
            await send_handshake(stream, auth, hello.to_header())
            await receive_handshake(stream, HandshakeReader(), auth, read_welcome)
        except Refusal as refusal:
            return refusal.code == "self"
        finally:
            await trio.aclose_forcefully(stream)
    return False
