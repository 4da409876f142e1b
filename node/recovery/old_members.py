"""Find old members that are still running, because a recovery would stop them and drop their newer writes.

A *recovery* (`plait recover`) builds a new cluster from the surviving disks of one that has lost its quorum.

The probe is a peer handshake (HELLO) that pretends to come from the very node that it is sent to. Every version
of Plait refuses that and stores nothing. The code of the refusal tells whether the node is in the same cluster.
"""

from __future__ import annotations

from collections.abc import Collection

import trio

from plait.wire.addresses import split_address
from replication.peers.connection import read_handshake
from replication.peers.protocol import (
    CONTROL,
    NODE_REMOVED,
    HandshakeReader,
    Hello,
    Identity,
    Refusal,
    RemoteRefusal,
    encode_handshake,
    read_welcome,
)
from replication.runtime.environment import Network

TIMEOUT_S = 3
"""For connecting, and again for the response."""


async def find_running(network: Network, cluster: str, members: Collection[tuple[int, str]]) -> list[str]:
    """Describe each (node id, peer address) at which a member may be running. `cluster` is empty if unknown."""
    running: list[str] = []

    async def check(node: int, address: str) -> None:
        if state := await _probe(network, cluster, node, address):
            running.append(f"node {node} at {address} {state}")

    async with trio.open_nursery() as nursery:
        for node, address in members:
            nursery.start_soon(check, node, address)
    return sorted(running)


async def _probe(network: Network, cluster: str, node: int, address: str) -> str:
    """Return what is at the address, or "" if it is no member."""
    try:
        with trio.fail_after(TIMEOUT_S):
            stream = await network.connect(*split_address(address))
    except (OSError, trio.TooSlowError):
        return ""
    try:
        with trio.fail_after(TIMEOUT_S):
            identity = Identity(cluster or "unknown", node, store_incarnation=0)
            hello = Hello(identity, process=0, kind=CONTROL, target=node)
            await stream.send_all(encode_handshake(hello.to_header()))
            read_welcome(await read_handshake(stream, HandshakeReader()))
    except trio.TooSlowError:
        return "accepts connections but does not respond"
    except RemoteRefusal as refusal:
        if refusal.code == "self":  # the same cluster and the same node id
            return "is running"
        if refusal.code == NODE_REMOVED:
            return "has already been recovered as a new cluster"
        # The code "cluster" means that the node is in another cluster than the probe named. That proves nothing if
        # the probe did not know the name. A node with a secret or TLS refuses earlier, with another code.
        is_in_another_cluster = refusal.code == "cluster" and bool(cluster)
        if not is_in_another_cluster:
            return "answers as a Plait node"
    except (Refusal, trio.BrokenResourceError):
        pass  # another program has the port
    finally:
        await trio.aclose_forcefully(stream)
    return ""
