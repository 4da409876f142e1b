"""Cluster bootstrap: the initial nodes (founders) agree on the id of each one's data directory (disk id).

A new node asks every other member for its disk id and the founder list, if it has one. If all respond and none has
a list, the responses become the list. Each node persists it before opening its first Raft group. One response with
a list is enough, because that list was built from all members.

A member whose disk id differs from the one in the list is rejected. It has lost its votes and acknowledged
entries, and could contradict them under its old node id.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import structlog

from node.metadata.identity import NodeIdentity
from plait.wire.errors import AlreadyExists, BadRequest, PlaitError
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.runtime.environment import Clock
from replication.runtime.peer_messages import Message
from replication.runtime.promise import Promise, resolved

_logger = structlog.get_logger("plait.node")

CHANNEL = "founding"
"""Peer channel for bootstrap requests."""
REQUEST_TIMEOUT_MS = 2_000
RETRY_MS = 200
"""Delay between rounds of bootstrap requests."""
WARN_INTERVAL_MS = 5_000
"""Interval between warnings about missing nodes."""


class AskFounders(Message):
    """The response is FounderList."""

    disk: int
    """The sender's disk id."""


class FounderList(Message):
    disk: int
    """The responding node's disk id."""
    founders: list[tuple[int, int]]
    """The (node id, disk id) of each founder. Empty until they are agreed."""


class ClusterBootstrap:
    """Agrees with the other initial nodes on which data directories make up a new cluster."""

    def __init__(self, identity: NodeIdentity, nodes: Sequence[int], peers: Peers, clock: Clock) -> None:
        self.identity = identity
        self._nodes = nodes
        self._others = [node for node in nodes if node != identity.node_id]
        self._peers = peers
        self._clock = clock
        peers.serve(CHANNEL, self._serve)

    async def agree(self) -> dict[int, int]:
        """Return each initial node's data directory id, once all respond or one already has the full list.

        Raises AlreadyExists if the cluster knows this node with another data directory, and BadRequest if the
        member lists differ.
        """
        identity = self.identity
        responses: dict[int, FounderList] = {}
        next_warning_ns = self._clock.monotonic_ns() + WARN_INTERVAL_MS * 1_000_000
        while len(responses) < len(self._others):
            await self._poll_peers(responses)
            for node, response in responses.items():
                _check_founders(identity, node, dict(response.founders), self._nodes)
            for response in responses.values():
                if response.founders:
                    return dict(response.founders)
            missing = [node for node in self._others if node not in responses]
            now_ns = self._clock.monotonic_ns()
            if missing and now_ns >= next_warning_ns:
                next_warning_ns = now_ns + WARN_INTERVAL_MS * 1_000_000
                _logger.warning("waiting for all nodes, to found the cluster", missing=missing)
            if missing:
                await self._clock.sleep_until(now_ns + RETRY_MS * 1_000_000)
        other_disks = {node: responses[node].disk for node in sorted(responses)}
        return {identity.node_id: identity.disk, **other_disks}

    async def _poll_peers(self, responses: dict[int, FounderList]) -> None:
        request = AskFounders(self.identity.disk)
        pending = {
            node: self._peers.call(node, CHANNEL, request.to_head(), timeout_ms=REQUEST_TIMEOUT_MS)
            for node in self._others  # ask all again, as one may have completed the bootstrap
        }
        for node, promise in pending.items():
            try:
                head, _ = await promise.wait()
            except PlaitError:
                continue  # the node is not reachable yet
            responses[node] = FounderList.from_head(head)

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        founders = sorted(self.identity.founders.items())
        return resolved(FounderList(self.identity.disk, founders).to_response())


def _check_founders(identity: NodeIdentity, node: int, founders: dict[int, int], nodes: Sequence[int]) -> None:
    """Raise if the initial members that `node` reports conflict with this node's list or data directory id."""
    if not founders:
        return
    if sorted(founders) != list(nodes):
        raise BadRequest(
            f"node {node} belongs to a cluster of the nodes {sorted(founders)}, but this node is "
            f"configured with {list(nodes)}; give all nodes the same list, and start nodes from a former "
            "cluster with another --data directory"
        )
    if founders[identity.node_id] != identity.disk:
        raise AlreadyExists(
            f"node {node} knows node {identity.node_id} with another data directory, whose votes and "
            "messages are missing from this one; restore that directory or, if it is lost, run "
            f"`plait node drain {identity.node_id}` and start this node again. If you need none of the "
            "cluster's data, empty the data directories of all nodes"
        )
