"""Decides whether a peer should be given leaderships now. Moving them to the wrong node stalls their clients.

The leader sends the peer an *offer*, which the peer accepts or declines. This file has both sides.

The leader (`offer`) makes a peer wait if the peer went down repeatedly, since each such *loss* costs elections. A
peer also waits if it was slow when it went down, since it needs some seconds to find out whether it still is.

The peer (`_on_offer`) declines while it could not serve: until it has started and caught up, while it cannot reach
a node that others reach, and while its catalogue is behind. It also declines for a while after a restart, if
clients may still be connecting to an IP address that it had before.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import Any, Literal

from cluster.catalogue.machine import Catalogue
from node.raft_groups.announcements import Announcements
from node.raft_groups.outages import Outages
from node.slow_hosts.judgement import WELL_MS
from plait.wire.addresses import STALE_ADDRESS_MS
from plait.wire.errors import BadRequest
from replication.peers.channels import ReceivedResponse, Response
from replication.peers.peers import Peers
from replication.runtime.environment import NS_PER_MS, Clock
from replication.runtime.peer_messages import Message, parse
from replication.runtime.promise import Promise, resolved

CHANNEL = "lead"
TIMEOUT_MS = 5_000
"""Long enough for a node with a slow link."""
HOLD_MS = 15_000
"""After a node goes down, it gets no leaderships for this long times the number of its earlier recent losses."""
RECENT_HOLDS = 20
"""A loss is recent for this many times HOLD_MS."""


class OfferLeadership(Message):
    """The response is OfferAnswer. A node accepts only after it has applied this version of the catalogue."""

    catalogue_version: int


class OfferAnswer(Message):
    accepts: bool


class SlowHostAnswer(OfferAnswer):
    """Accepts, but warns that this host is slow, so the sender transfers only as a last resort.

    A host learns that it is slow before its peers do. Without this answer, they would hand back the leaderships
    that it has just given up.
    """

    state: Literal["slow"]


def _is_accepted(response: ReceivedResponse, *, allows_slow: bool) -> bool:
    head, _ = response
    answer = parse(head, OfferAnswer, SlowHostAnswer)
    if answer is None or not answer.accepts:
        return False
    return allows_slow or not isinstance(answer, SlowHostAnswer)


class LeadershipOffers:
    def __init__(
        self,
        clock: Clock,
        peers: Peers,
        outages: Outages,
        catalogue: Catalogue,
        reach_version: Callable[[int], Promise[None]],
        hold_ms: int,
        announcements: Announcements,
        is_slow: Callable[[int], bool],
        is_serving: Callable[[], bool],
    ) -> None:
        self._is_serving = is_serving
        self._announcements = announcements
        self._is_slow = is_slow
        self._started_ns = clock.monotonic_ns()
        self._clock = clock
        self._peers = peers
        self._outages = outages
        self._catalogue = catalogue
        self._reach_version = reach_version
        self._hold_ns = hold_ms * NS_PER_MS
        self._losses_ns: dict[int, list[int]] = defaultdict(list)  # by node: when it went down
        self._lost_while_slow: set[int] = set()
        self._suspect_until_ns: dict[int, int] = {}
        """For each node that went down while slow and has returned, the time until which it may still be slow."""
        peers.serve(CHANNEL, self._on_offer)
        peers.on_node.append(self._node_changed)

    def offer(self, node: int) -> Promise[bool]:
        """Resolve to whether leaderships may move to a peer. A peer that does not answer rejects the promise."""
        losses_ns = self._losses_ns.get(node)
        if losses_ns:
            earlier_losses = len(losses_ns) - 1
            held_until_ns = losses_ns[-1] + earlier_losses * self._hold_ns
            if self._clock.monotonic_ns() < held_until_ns:
                return resolved(False)
        # `bridges` are peers that reach nodes which this one cannot. Then even a slow peer serves clients better.
        allows_slow = bool(self._outages.bridges)
        if self._may_still_be_slow(node) and not allows_slow:
            return resolved(False)
        request = OfferLeadership(self._catalogue.version)
        call = self._peers.call(node, CHANNEL, request.to_head(), timeout_ms=TIMEOUT_MS)
        return call.map(partial(_is_accepted, allows_slow=allows_slow))

    def wait_ms(self, node: int) -> int:
        """Estimate how long a peer would still decline. A node that must hand over prefers the shortest wait."""
        if self._is_slow(node) or self._may_still_be_slow(node):
            return WELL_MS  # how long a slow host must be well again before it may lead
        known = self._catalogue.node(node)
        if known is None or not self._may_have_moved(node):
            return 0
        uptime_ms = max(0, self._clock.wall_ms() - known.registered_ms)
        return max(0, STALE_ADDRESS_MS - uptime_ms)

    def _may_still_be_slow(self, node: int) -> bool:
        return node in self._suspect_until_ns and self._clock.monotonic_ns() < self._suspect_until_ns[node]

    def _may_have_moved(self, node: int) -> bool:
        """Return whether a node has restarted behind a DNS name, so clients may have cached an old address."""
        known = self._catalogue.node(node)
        has_restarted = known is not None and known.incarnation > 1
        return has_restarted and self._announcements.may_use_dns(node)

    def _on_offer(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        offer = parse(head, OfferLeadership)
        if offer is None or isinstance(offer.catalogue_version, bool):  # Python counts a bool as an int
            raise BadRequest(f"unknown request {head!r:.60} on channel {CHANNEL}; nothing was done")
        if not self._is_serving():
            return resolved(OfferAnswer(accepts=False).to_response())
        # Decline if, within the last hold period, this node could not reach a node that others could.
        if self._outages.lacked_link_since(self._clock.monotonic_ns() - self._hold_ns):
            return resolved(OfferAnswer(accepts=False).to_response())
        uptime_ms = (self._clock.monotonic_ns() - self._started_ns) // NS_PER_MS
        own = self._peers.identity.node_id
        if uptime_ms < STALE_ADDRESS_MS and self._may_have_moved(own):
            return resolved(OfferAnswer(accepts=False).to_response())
        answer = SlowHostAnswer(accepts=True, state="slow") if self._is_slow(own) else OfferAnswer(accepts=True)
        return self._reach_version(offer.catalogue_version).map(lambda _: answer.to_response())

    def _node_changed(self, node: int, up: bool) -> None:
        now_ns = self._clock.monotonic_ns()
        if not up:
            recent = [
                loss_ns for loss_ns in self._losses_ns[node] if loss_ns > now_ns - RECENT_HOLDS * self._hold_ns
            ]
            self._losses_ns[node] = [*recent[-RECENT_HOLDS:], now_ns]
            if self._is_slow(node):
                self._lost_while_slow.add(node)
        elif node in self._lost_while_slow:
            self._lost_while_slow.remove(node)
            self._suspect_until_ns[node] = now_ns + self._hold_ns
