"""Keeps a starting node unready until its replicas have caught up, so that a rolling update waits for them.

In each round, the node asks the leaders for the commit index of every Raft group in which it lags, and waits until
it has reached those *targets*. It has caught up once a round takes at most CAUGHT_UP_MS. A busy cluster may never
allow that, so ROUNDS_MAX rounds are enough too. The check then ends, so later lag takes no node out of service.
"""

from __future__ import annotations

from typing import Any

from node.monitoring.health import Health
from node.raft_groups.registry import GroupRegistry
from plait.wire.errors import PlaitError
from replication.group.driver import Group
from replication.machine.interface import Role
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.raft.follower_lag import CAUGHT_UP_MS
from replication.runtime.environment import NS_PER_MS, Clock
from replication.runtime.pacing import paced
from replication.runtime.peer_messages import Message
from replication.runtime.promise import Promise, resolved

CHANNEL = "catch-up"
"""Peer channel on which a node asks for the commit indexes that it has yet to reach."""
NO_LEADER = 0
POLL_MS = 100
ELECTION_WAIT_MS = 30_000
"""How long after startup a group without a leader keeps the node unready."""
ROUNDS_MAX = 3
ASK_MS = 10_000
TARGETS_MAX = 1_000
"""Maximum groups in one response. A node that lags in more of them asks for the rest."""


class AskTargets(Message):
    """Asks a leader where the sender lags. The response is a list of Target, in the order of the groups."""

    IGNORES_EXTRA = True
    after_group: int = -1


class Target(Message):
    group: int
    commit_index: int


class CatchUpCheck:
    def __init__(self, clock: Clock, health: Health, peers: Peers, groups: GroupRegistry) -> None:
        self._clock = clock
        self._health = health
        self._peers = peers
        self._groups = groups
        self._rounds = 0
        if peers.nodes_known():
            health.catching_up = "this node is checking whether its replicas have caught up"
        peers.serve(CHANNEL, self._serve)

    async def run(self) -> None:
        """Keep `Health.catching_up` current until the replicas have caught up."""
        elections_end_ns = self._clock.monotonic_ns() + ELECTION_WAIT_MS * NS_PER_MS
        while self._health.catching_up:
            self._health.catching_up = await self._check(self._clock.monotonic_ns() < elections_end_ns)
            await self._pause()

    async def _check(self, await_elections: bool) -> str:
        """Return why the node has not caught up, or "" if it has."""
        leaders = await self._leaders()
        if await_elections and NO_LEADER in leaders:
            return "some replicas on this node have no leader yet"
        targets: dict[int, int] = {}
        for node in sorted(leaders - {NO_LEADER, self._groups.node_id}):
            try:
                targets |= await self._ask(node)
            except PlaitError:
                return f"node {node}, which leads replicas on this node, has not reported their lag yet"
        deadline_ns = self._clock.monotonic_ns() + CAUGHT_UP_MS * NS_PER_MS
        await self._wait_until_reached(targets)
        self._rounds += 1
        is_fast = not targets or self._clock.monotonic_ns() <= deadline_ns
        if is_fast or self._rounds >= ROUNDS_MAX:
            return ""
        return self._health.catching_up  # keep the current reason for another round

    async def _wait_until_reached(self, targets: dict[int, int]) -> None:
        while True:
            behind = [group for group, index in targets.items() if self._is_behind(group, index)]
            if not behind:
                return
            self._health.catching_up = f"replicas on this node are catching up: {len(behind)} left"
            await self._pause()

    async def _leaders(self) -> set[int]:
        """Return the nodes that lead the groups in which this node votes, and NO_LEADER during an election."""
        leaders = set()
        async for group in paced(self._clock, list(self._groups.opened.values())):
            if self._is_awaited(group):
                leader = group.leader_node
                leaders.add(leader if self._peers.is_up(leader) else NO_LEADER)
        return leaders

    def _is_awaited(self, group: Group) -> bool:
        """Return whether readiness waits for this replica.

        It does not wait for a learner, which no majority needs, nor for a replica that has failed or has no
        quorum.
        """
        if group.core is None or group.role is Role.FENCED:
            return False
        is_voter = self._groups.node_id in group.membership.voters.values()
        return is_voter and group.has_quorum(self._peers.is_up)

    def _is_behind(self, group_id: int, index: int) -> bool:
        group = self._groups.opened.get(group_id)
        return group is not None and group.applied_index < index and self._is_awaited(group)

    async def _ask(self, node: int) -> dict[int, int]:
        """Return the index to reach in each group that `node` leads and in which this node lags.

        Raises PlaitError.
        """
        targets: dict[int, int] = {}
        while True:
            request = AskTargets(after_group=max(targets, default=-1))
            page, _ = await self._peers.call(node, CHANNEL, request.to_head(), timeout_ms=ASK_MS).wait()
            for target in map(Target.from_head, page):
                targets[target.group] = target.commit_index
            if len(page) < TARGETS_MAX:
                return targets

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        after_group = AskTargets.from_head(head).after_group
        targets = []
        for group in self._groups.opened.values():
            core = group.core
            if group.group <= after_group or core is None or core.role is not Role.LEADER:
                continue
            for follower in core.progress.values():
                is_behind = follower.node == node and follower.match < core.commit
                if is_behind and core.membership.is_voter(follower.replica):
                    targets.append(Target(group.group, core.commit).to_head())
        page = sorted(targets)[:TARGETS_MAX]  # by group, which is each target's first field
        return resolved((page, []))

    async def _pause(self) -> None:
        await self._clock.sleep_ms(POLL_MS)
