"""Decides whether a peer should be given leaderships now. Moving them to the wrong node stalls their clients.

A peer has to wait if it went down repeatedly, since each loss costs an election. It declines while it lacks a link
that another node has, and while its catalogue is behind, since it could not serve (settings_barrier.py).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Any

from cluster.catalogue.machine import Catalogue
from cluster.model.features import LEVEL_8
from node.raft_groups.outages import Outages
from plait.wire.errors import BadRequest
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.runtime.environment import NS_PER_MS, Clock
from replication.runtime.promise import Promise, resolved

CHANNEL = "lead"
"""Peer channel whose request is [catalogue version], and whose response is [whether the node accepts]."""
TIMEOUT_MS = 1_000
HOLD_MS = 15_000
"""How long a node waits for leaderships after it went down, for each other recent time that it did."""
RECENT_HOLDS = 20
"""A loss is recent for this many times HOLD_MS."""


class LeadershipOffers:
    def __init__(
        self,
        clock: Clock,
        peers: Peers,
        outages: Outages,
        catalogue: Catalogue,
        reach_version: Callable[[int], Promise[None]],
        hold_ms: int,
    ) -> None:
        self._clock = clock
        self._peers = peers
        self._outages = outages
        self._catalogue = catalogue
        self._reach_version = reach_version
        self._hold_ns = hold_ms * NS_PER_MS
        self._losses_ns: dict[int, list[int]] = defaultdict(list)  # by node
        peers.serve(CHANNEL, self._on_offer)
        peers.on_node.append(self._node_changed)

    def offer(self, node: int) -> Promise[bool]:
        """Resolve to whether leaderships may move to a peer. A peer that does not answer rejects the promise."""
        losses_ns = self._losses_ns.get(node)
        if losses_ns and self._clock.monotonic_ns() < losses_ns[-1] + (len(losses_ns) - 1) * self._hold_ns:
            return resolved(False)
        if self._catalogue.features < LEVEL_8:
            return resolved(True)
        call = self._peers.call(node, CHANNEL, [self._catalogue.version], timeout_ms=TIMEOUT_MS)
        return call.map(lambda response: response[0] == [True])

    def _on_offer(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        if len(head) != 1 or type(head[0]) is not int:
            raise BadRequest(f"unknown request {head!r:.60} on channel {CHANNEL}; nothing was done")
        if self._outages.lacked_link_since(self._clock.monotonic_ns() - self._hold_ns):
            return resolved(([False], ()))
        return self._reach_version(head[0]).map(lambda _: ([True], ()))

    def _node_changed(self, node: int, up: bool) -> None:
        if not up:
            now_ns = self._clock.monotonic_ns()
            recent = [each for each in self._losses_ns[node] if each > now_ns - RECENT_HOLDS * self._hold_ns]
            self._losses_ns[node] = [*recent[-RECENT_HOLDS:], now_ns]
