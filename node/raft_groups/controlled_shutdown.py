"""Controlled shutdown: transfer this node's leaderships before it stops.

The node first announces the shutdown, so peers stop transferring leadership to it. Groups that are not transferred
in time hold a normal election after the node has stopped.

Rule: a leadership goes only to a voter whose node is up, has a working disk and is not shutting down itself.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import cache
from typing import Any

import structlog
import trio

from cluster.placement.reasons import LeaderReason
from node.raft_groups.leader_moves import MoveLeader
from plait.wire.errors import PlaitError
from replication.group.driver import Group
from replication.machine.interface import Role
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.raft.follower_lag import FollowerStatus
from replication.runtime.environment import NS_PER_MS, Clock
from replication.runtime.peer_messages import Message, acknowledged
from replication.runtime.promise import Promise

CHANNEL = "ending"
"""Peer channel for shutdown announcements."""
HANDOVER_MS = 5_000
"""Time without a successful transfer after which the node stops anyway."""
HANDOVER_MS_MAX = 20_000
"""Time limit for all transfers. Kubernetes and Docker Compose give a node 30 s to stop."""
ANNOUNCE_TIMEOUT_MS = 500
"""Time for peers to acknowledge the shutdown announcement."""
ELECTIONS_MS = 500
"""Time for this node's own campaigns to end."""
TRANSFERS = 64
"""Maximum concurrent leadership transfers."""
RETRY_MS = 50
"""Delay after a round in which every transfer failed."""

_logger = structlog.get_logger("plait.node")


class AnnounceShutdown(Message):
    """Tells a peer that the sender is about to stop."""


class ControlledShutdown:
    """Transfers leaderships at shutdown and tracks which peers are shutting down."""

    def __init__(
        self,
        clock: Clock,
        peers: Peers,
        groups: Callable[[], Iterable[Group]],
        wait_ms: Callable[[int], int],
        move_leader: MoveLeader,
    ) -> None:
        """`groups` returns the Raft groups that are open on this node. For `wait_ms`, see `choose_successor`."""
        self._wait_ms = wait_ms
        self._move_leader = move_leader
        self._clock = clock
        self._peers = peers
        self._groups = groups
        self._stopping_peers: dict[int, None] = {}
        self._offers: dict[int, int] = {}  # transfers offered, by node
        self._attempts: dict[int, int] = {}  # transfer attempts, by group
        peers.serve(CHANNEL, self._on_announcement)

    def may_lead(self, node: int) -> bool:
        """Return whether a peer can take over leadership: it is up, its disk works and it is not shutting down."""
        return node not in self._stopping_peers and self._peers.is_up(node) and node not in self._peers.withdrawn

    def node_changed(self, node: int) -> None:
        """Clear a peer's shutdown announcement when the peer goes down or comes back."""
        self._stopping_peers.pop(node, None)

    def _on_announcement(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        if node not in self._stopping_peers:
            _logger.info("node is about to end", node=node)
        self._stopping_peers[node] = None
        return acknowledged()

    async def run(self) -> None:
        """Transfer as many leaderships as possible in time."""
        for group in self._groups():
            group.retire()  # it no longer campaigns or accepts a transfer
        await self._await_elections()
        led_at_start = len(self._led_groups())
        if not led_at_start:
            await self._announce()  # peers must not send clients here either
            return
        started_ns = self._clock.monotonic_ns()
        remaining = led_at_start
        with trio.move_on_after(HANDOVER_MS_MAX / 1_000), trio.move_on_after(HANDOVER_MS / 1_000) as stalled:
            await self._announce()
            while await self._transfer_round():
                remaining_before = remaining
                remaining = len(self._led_groups())
                if remaining < remaining_before:  # progress restarts the shorter timeout
                    stalled.relative_deadline = HANDOVER_MS / 1_000
        took_ms = (self._clock.monotonic_ns() - started_ns) // NS_PER_MS
        _logger.info("leadership handed over", groups=led_at_start, left=len(self._led_groups()), ms=took_ms)
        # A slow peer may still forward requests here, and closing the link would leave their outcome unknown. The
        # first round trip waits until it has caught up. The second lets the refusals of those requests reach it.
        for _ in range(2):
            await self._announce()

    async def _await_elections(self) -> None:
        """Wait for the campaigns that have begun, so that a leadership which they win is handed over too."""
        candidates = [group for group in self._groups() if group.may_win_election]
        with trio.move_on_after(ELECTIONS_MS / 1_000):
            while any(group.may_win_election for group in candidates):
                await self._clock.sleep_ms(10)

    async def _announce(self) -> None:
        announcements = [
            self._peers.call(node, CHANNEL, AnnounceShutdown().to_head(), timeout_ms=ANNOUNCE_TIMEOUT_MS)
            for node in self._peers.nodes_up()
        ]
        await _wait_all(announcements)

    async def _transfer_round(self) -> bool:
        """Run one round of transfers and return whether another round may help."""
        wait_ms = cache(self._wait_ms)
        transfers: list[Promise[None]] = []
        for group in sorted(self._led_groups(), key=self._rank):
            successor = choose_successor(group, self.may_lead, self._offers, wait_ms)
            if successor is None:
                continue
            self._attempts[group.group] = self._attempts.get(group.group, 0) + 1
            self._offers[successor.node] = self._offers.get(successor.node, 0) + 1
            assert successor.voter, "only a voter can lead"
            assert self.may_lead(successor.node), "a successor must be up and stay up"
            transfers.append(self._move_leader(group, successor.replica, LeaderReason.SHUTDOWN))
            if len(transfers) == TRANSFERS:
                break
        if not transfers:
            return False
        await _wait_all(transfers)
        if all(promise.error is not None for promise in transfers):
            await self._clock.sleep_ms(RETRY_MS)
        return True

    def _rank(self, group: Group) -> tuple[int, bool]:
        """Order the groups by their attempts so far, and then busy before idle.

        If time runs out, no client waits for the election of an idle group.
        """
        return self._attempts.get(group.group, 0), group.quiesced

    def _led_groups(self) -> list[Group]:
        """Return the groups that this node leads and that have another voter."""
        return [
            group for group in self._groups() if group.role is Role.LEADER and len(group.membership.voters) > 1
        ]


def choose_successor(
    group: Group,
    may_lead: Callable[[int], bool],
    offers: Mapping[int, int],
    wait_ms: Callable[[int], int] = lambda node: 0,
) -> FollowerStatus | None:
    """Choose a group's next leader among the voters whose nodes `may_lead`.

    Prefer those that have caught up. Then prefer the lowest `wait_ms(node)`, which is how long a slow or newly
    restarted node would still decline ordinary transfers. Last, prefer the node with the fewest `offers` so far.
    """

    def rank(follower: FollowerStatus) -> tuple[int, ...]:
        return (
            not follower.caught_up,  # False sorts first
            follower.has_backlog,  # whether committed entries have yet to be sent to it
            wait_ms(follower.node),
            offers.get(follower.node, 0),
            follower.node,
        )

    eligible = [follower for follower in group.followers() if follower.voter and may_lead(follower.node)]
    return min(eligible, key=rank, default=None)


async def _wait_all(promises: Iterable[Promise[Any]]) -> None:
    for promise in promises:
        with suppress(PlaitError):
            await promise.wait()
