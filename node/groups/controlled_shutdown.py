"""Controlled shutdown: transfer this node's leaderships before it stops.

The node first announces the shutdown, so peers stop transferring leadership to it. Groups that are not transferred
in time hold a normal election after the node has stopped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any

import structlog
import trio

from plait.wire.errors import PlaitError
from replication.group.driver import Group
from replication.machine.interface import Role
from replication.peers.channels import Answer
from replication.peers.peers import Peers
from replication.raft.follower_lag import Follower
from replication.runtime.actor import Promise
from replication.runtime.environment import Clock

CHANNEL = "ending"
"""Peer channel for shutdown announcements."""
HANDOVER_MS = 5_000
"""Time limit for transferring all leaderships at shutdown."""
TELL_MS = 500
"""Time for peers to acknowledge the shutdown announcement."""
TRANSFERS = 64
"""Maximum concurrent leadership transfers."""
AGAIN_MS = 50
"""Delay after a round in which every transfer failed."""
NS_PER_MS = 1_000_000

_logger = structlog.get_logger("plait.node")


class Handover:
    """Transfers leaderships at shutdown and tracks which peers are shutting down."""

    def __init__(self, clock: Clock, peers: Peers, groups: Callable[[], Iterable[Group]]) -> None:
        """`groups` returns the Raft groups that are open on this node."""
        self._clock = clock
        self._peers = peers
        self._groups = groups
        self._ending: dict[int, None] = {}
        self._given: dict[int, int] = {}  # transfers offered, by node
        self._tries: dict[int, int] = {}  # transfer attempts, by group
        peers.serve(CHANNEL, self._told)

    def may_lead(self, node: int) -> bool:
        """Return whether a peer can take over leadership: it is up and not shutting down."""
        return node not in self._ending and self._peers.is_up(node)

    def node_changed(self, node: int) -> None:
        """Clear a peer's shutdown announcement when the peer goes down or comes back."""
        self._ending.pop(node, None)

    def _told(self, node: int, head: list[Any], payload: memoryview) -> Promise[Answer]:
        _logger.info("node is about to end", node=node)
        self._ending[node] = None
        answer: Promise[Answer] = Promise()
        answer.resolve(([], []))
        return answer

    async def run(self) -> None:
        """Transfer as many leaderships as possible within HANDOVER_MS."""
        for group in self._groups():
            group.retire()
        led = len(self._led())
        if not led:
            return
        began_ns = self._clock.monotonic_ns()
        with trio.move_on_after(HANDOVER_MS / 1_000):
            await self._tell()
            while await self._hand_over_some():
                pass
        took_ms = (self._clock.monotonic_ns() - began_ns) // NS_PER_MS
        _logger.info("leadership handed over", groups=led, left=len(self._led()), ms=took_ms)

    async def _tell(self) -> None:
        told = [self._peers.ask(node, CHANNEL, [], timeout_ms=TELL_MS) for node in self._peers.nodes_up()]
        await _settled(told)

    async def _hand_over_some(self) -> bool:
        """Run one round of transfers and return whether another round may help."""
        heirs = [
            (group, heir)
            for group in self._led()
            if (heir := choose_heir(group, self.may_lead, self._given)) is not None
        ]
        if not heirs:
            return False
        heirs.sort(key=lambda pair: self._tries.get(pair[0].group, 0))
        asked: list[Promise[None]] = []
        for group, heir in heirs[:TRANSFERS]:
            self._tries[group.group] = self._tries.get(group.group, 0) + 1
            self._given[heir.node] = self._given.get(heir.node, 0) + 1
            asked.append(group.transfer(heir.replica))
        await _settled(asked)
        if all(promise.error is not None for promise in asked):
            await self._clock.sleep_until(self._clock.monotonic_ns() + AGAIN_MS * NS_PER_MS)
        return True

    def _led(self) -> list[Group]:
        """Return the groups that this node leads and that have another voter."""
        return [
            group for group in self._groups() if group.role is Role.LEADER and len(group.membership.voters) > 1
        ]


def choose_heir(group: Group, may_lead: Callable[[int], bool], given: Mapping[int, int]) -> Follower | None:
    """Choose a group's next leader, preferring caught-up voters and then the node with the fewest `offers`."""
    able = [each for each in group.followers() if each.voter and may_lead(each.node)]
    return min(able, key=lambda each: (not each.caught_up, given.get(each.node, 0), each.node), default=None)


async def _settled(promises: Iterable[Promise[Any]]) -> None:
    for promise in promises:
        with suppress(PlaitError):
            await promise.wait()
