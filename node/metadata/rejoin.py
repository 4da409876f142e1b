"""Startup of a node whose cluster already exists, after its addresses changed or its data directory was lost.

Both cases use the join handshake. A JOIN with the cluster name and a node id announces a member's address. A JOIN
with only a node id asks to replace that member of --initial.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import structlog
import trio
from msgspec.structs import replace

from node.metadata.identity import NodeIdentity
from node.metadata.join import Address, ask_members, first_addresses
from node.metadata.peer_addresses import PeerAddresses
from plait.wire.addresses import join_address, split_address
from plait.wire.errors import BadRequest
from replication.peers.auth import ClusterKey
from replication.peers.join import Join, Joined
from replication.peers.peers import Peers
from replication.peers.protocol import VERSION_MAX, Refusal
from replication.runtime.environment import Environment

_logger = structlog.get_logger("plait.node")

EXCHANGE_INTERVAL_MS = 500


class AddressExchange:
    """Exchanges addresses with the other members until this node has registered.

    Addresses normally come from the cluster's metadata. But that can be updated only by a majority, whose nodes
    must first find each other.
    """

    def __init__(
        self, environment: Environment, peers: Peers, addresses: PeerAddresses, own: Address | None
    ) -> None:
        self._environment = environment
        self._peers = peers
        self._addresses = addresses
        self._own = {peers.identity.node_id: join_address(*own)} if own is not None else {}
        self._scope = trio.CancelScope()
        peers.on_join = self._answer

    async def run(self, seeds: Sequence[Address], join: Join, key: ClusterKey | None) -> None:
        """While a member is unreachable, announce this node's address to `seeds` and to the connected members.

        Each response has the addresses that its sender knows, which may include the unreachable member's.
        """
        clock = self._environment.clock
        peers = self._peers
        with self._scope:
            while True:
                await clock.sleep_ms(EXCHANGE_INTERVAL_MS)
                if peers.nodes_up() == peers.nodes_known():
                    continue
                addresses = [peers.link(node).address for node in peers.nodes_up()]
                connected = [address for address in addresses if address]
                for member in dict.fromkeys([*seeds, *connected]):
                    # Ignore a refusal for a wrong cluster or a removed node. The ordinary peer links report those.
                    with suppress(BadRequest):
                        for joined in await ask_members(self._environment, [member], join, key):
                            self._learn_missing_addresses(joined)

    def _learn_missing_addresses(self, joined: Joined) -> None:
        missing = {node: address for node, address in joined.addresses.items() if not self._peers.is_up(node)}
        self._addresses.announce(missing)  # records the addresses, and connects to them

    def stop(self) -> None:
        self._scope.cancel()

    async def _answer(self, join: Join) -> Joined:
        is_announcement = join.cluster == self._peers.identity.cluster_id
        # A new node's request has no cluster name. `JoinHandler` serves those, once this node has registered.
        if not is_announcement:
            raise Refusal("busy", "this node is not a member of its cluster yet: retry, or try another node")
        if join.node in self._peers.nodes_known():  # ignore an unknown node: it may have been removed
            try:
                split_address(join.peer)
            except ValueError:
                raise Refusal("malformed", f"peer address {join.peer!r} is not HOST:PORT") from None
            self._addresses.announce({join.node: join.peer})
        working = {node: at for node, at in self._addresses.announced.items() if self._peers.is_up(node)}
        addresses = first_addresses(self._own | working)  # as many as fit in the response
        return Joined(VERSION_MAX, join.cluster, join.node, addresses)


async def replace_initial_node(
    environment: Environment, identity: NodeIdentity, others: Sequence[Address], join: Join, key: ClusterKey | None
) -> NodeIdentity:
    """Ask to replace the member of --initial that has this node's id. This node must have no data.

    Members agree only if that id was drained or removed. Return the new identity then, and otherwise `identity`.
    """
    try:
        responses = await ask_members(environment, others, replace(join, cluster=""), key)
    except BadRequest as error:  # startup fails later, when the members refuse the old id too
        _logger.error("cannot join as a replacement", why=error.message)
        return identity
    for joined in responses:
        if joined.node != identity.node_id:
            _logger.info("joined as a replacement", node=joined.node, replaces=identity.node_id)
            return NodeIdentity(
                joined.node, identity.disk, starts=0, cluster=joined.cluster, addresses=joined.addresses
            )
    return identity
