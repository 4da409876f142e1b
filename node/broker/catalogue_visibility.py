"""Wait until the other nodes have applied the catalogue changes that this node has applied."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from cluster.model.features import LEVEL_6
from node.broker.service import BrokerContext, BrokerService
from node.metadata.service import CATCH_UP_MS
from plait.wire.errors import BadRequest, PlaitError
from replication.peers.channels import Response
from replication.runtime.promise import Promise, resolved

CHANNEL = "catalogue-version"
"""Peer channel whose request is [version]. Needs feature level 6."""


class CatalogueVisibility(BrokerService):
    def __init__(self, context: BrokerContext) -> None:
        super().__init__(context)
        self._confirmed: dict[int, int] = {}  # the version that each node is known to have
        context.peers.serve(CHANNEL, self._serve)

    async def wait(self) -> None:
        """Wait for every connected node. One that fails to answer is skipped, so it cannot block the cluster."""
        if self._catalogue.features < LEVEL_6:
            return
        version = self._catalogue.version
        calls = {
            node: self._peers.call(node, CHANNEL, [version], timeout_ms=CATCH_UP_MS)
            for node in self._peers.nodes_up()
            if node != self._metadata.node_id and self._confirmed.get(node, 0) < version
        }
        for node, call in calls.items():
            with suppress(PlaitError):
                await call.wait()
                self._confirmed[node] = max(version, self._confirmed.get(node, 0))

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        if len(head) != 1 or type(head[0]) is not int:
            raise BadRequest(f"unknown request {head!r:.60} on channel {CHANNEL}; nothing was done")
        if self._catalogue.version >= head[0]:
            return resolved(([], []))
        return self._spawn("catch up", self._catch_up(head[0]))

    async def _catch_up(self, version: int) -> Response:
        with suppress(PlaitError):  # during an election, the change arrives from the next leader
            await self._metadata.read_barrier()
        await self._metadata.wait_for_version(version)
        return [], []
