"""Sets the home of each partition that this node leads: the host near its clients, which should lead it.

A home changes in two cases, and only if the node that would then lead is healthy and has CPU to spare:

- The partition's traffic has settled in another *location* (trends.py): a rack, or a host that has no rack.
- This node is overloaded. Some of its busy partitions then lose their home.

The catalogue stores the homes, so they outlast restarts. The leader balancer does the transfers.

Traffic is counted in *windows* of a fixed length, and the homes are reviewed at the end of each.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable

import structlog
from msgspec import Struct
from msgspec.structs import replace

from cluster.catalogue.cluster_settings import LEADER_LOCALITY_S_DEFAULT
from cluster.catalogue.machine import Catalogue
from cluster.model.commands import SetHomes
from cluster.model.nodes import Node
from cluster.placement.leaders import LeaderGoals, choose_leader
from node.locality.cpu import CpuUse
from node.locality.traffic import Activity, Traffic
from node.locality.trends import REQUESTS_MIN, WINDOWS, Trends, dominant_location
from plait.wire.errors import PlaitError
from replication.peers.peers import Peers
from replication.runtime.environment import NS_PER_MS
from replication.runtime.pacing import paced

MOVES_PER_WINDOW = 128
"""Bounds the moves of one review, so that the next one sees their effect on the new leaders' CPU use."""
SHED_FRACTION = 4
"""An overloaded node gives up one in this many of its busy partitions per window."""
RACKLESS_REQUESTS_PER_S_MIN = 50
"""Without racks, a move saves only the CPU time of forwarding, so it takes more traffic to be worth a pause."""
POLL_MS = 500

_logger = structlog.get_logger("plait.node")


class _Move(Struct, frozen=True):
    group: int
    home: int
    """The id of the host, or 0 to remove the partition's home."""
    leader: int
    """The node that leads the partition once it has that home."""
    requests: int


class Homes:
    def __init__(
        self,
        peers: Peers,
        catalogue: Catalogue,
        traffic: Traffic,
        leads: Callable[[int], bool],
        is_healthy: Callable[[int], bool],
        submit: Callable[[SetHomes], Awaitable[object]],
    ) -> None:
        self._node_id = peers.identity.node_id
        self._clock = peers.environment.clock
        self._catalogue = catalogue
        self._traffic = traffic
        """This window's requests, by (Raft group, node to which the client is connected)."""
        self._leads = leads
        self._is_healthy = is_healthy
        self._submit = submit
        self._cpu = CpuUse(peers)
        self._trends = Trends()
        self._last_window: Traffic = defaultdict(int)
        self._declining: set[int] = set()
        """The nodes that had no CPU to spare when they were last asked."""

    def activity(self) -> Activity:
        window_s = self._window_ms() / 1_000
        rates: dict[int, float] = defaultdict(float)
        for (group, _), requests in self._last_window.items():
            rates[group] += requests / window_s
        return Activity(self._cpu.percent, dict(rates))

    async def run(self) -> None:
        while True:
            await self._wait_one_window()
            self._cpu.end_window()
            self._trends.next_window()
            self._last_window = self._traffic.copy()
            self._traffic.clear()
            settings = self._catalogue.settings
            follows_clients = settings.leader_locality_s is not None and not settings.moves_paused
            if follows_clients:
                await self._review(self._last_window)

    async def _wait_one_window(self) -> None:
        """Wait in short steps, because the setting for a window's length can change meanwhile."""
        began_ns = self._clock.monotonic_ns()
        while self._clock.monotonic_ns() - began_ns < self._window_ms() * NS_PER_MS:
            await self._clock.sleep_ms(POLL_MS)

    def _window_ms(self) -> int:
        return 1_000 * (self._catalogue.settings.leader_locality_s or LEADER_LOCALITY_S_DEFAULT) // WINDOWS

    async def _review(self, counts: Traffic) -> None:
        """Move the partitions whose clients are elsewhere, and shed some more if this node is overloaded."""
        by_group: dict[int, Counter[int]] = defaultdict(Counter)  # Raft group -> requests by the clients' host
        async for (group, node), requests in paced(self._clock, counts.items()):
            by_group[group][self._catalogue.host_of(node)] += requests
        following: list[_Move] = []  # moves that follow the clients to their location
        shed: list[_Move] = []  # moves that remove a home, to take load off this node
        busy = 0  # how many movable partitions had at least REQUESTS_MIN requests
        async for group, by_host in paced(self._clock, by_group.items()):
            goals = self._goals_if_movable(group)
            if goals is None or by_host.total() < REQUESTS_MIN:
                continue
            busy += 1
            if move := self._follow(group, goals, by_host):
                following.append(move)
            elif self._cpu.is_overloaded:
                move = self._with_home(group, goals, home=None, by_host=by_host)
                if move is not None:
                    shed.append(move)
        for move in await self._apply(following, MOVES_PER_WINDOW, "their clients use other nodes"):
            self._trends.on_moved(move.group)
        # Moving the only busy partition would just overload its next leader.
        if busy > 1:
            limit = min(max(1, busy // SHED_FRACTION), MOVES_PER_WINDOW)
            await self._apply(shed, limit, "this node has no CPU to spare")

    def _goals_if_movable(self, group: int) -> LeaderGoals | None:
        """Return what decides a partition's leader, or None if it is not led here or an operator has placed it."""
        assignment = self._catalogue.assignment(group)
        if assignment is None or assignment.requested or not self._leads(group):
            return None
        return self._catalogue.leader_goals(group)

    def _follow(self, group: int, goals: LeaderGoals, by_host: Counter[int]) -> _Move | None:
        """Return a move to the location in which the partition's traffic has settled, if that is another one."""
        by_location: Counter[str] = Counter()
        for host, requests in by_host.items():
            by_location[self._location_of(host)] += requests
        location = dominant_location(by_location)
        if not location or location == self._location_of(self._node_id):
            return None
        nearby = [
            voter
            for voter in goals.voters
            if self._location_of(voter.node_id) == location and self._is_healthy(voter.node_id)
        ]
        if not nearby:
            return None
        requests_per_s = 1_000 * by_location[location] / self._window_ms()
        if not nearby[0].rack and requests_per_s < RACKLESS_REQUESTS_PER_S_MIN:
            return None
        # `observe` records this window's location, and returns whether the traffic has been there for long enough.
        if not self._trends.observe(group, location):
            return None
        busiest = max(nearby, key=lambda voter: by_host[voter.host_id])
        return self._with_home(group, goals, busiest, by_host)

    def _location_of(self, node: int) -> str:
        rack = self._catalogue.rack_of(node)
        return f"rack {rack}" if rack else f"host {self._catalogue.host_of(node)}"

    def _with_home(self, group: int, goals: LeaderGoals, home: Node | None, by_host: Counter[int]) -> _Move | None:
        """Return the move to another home, or None if that would not take the leadership to another node."""
        old_leader = choose_leader(goals, self._is_healthy, self._node_id)
        new_leader = choose_leader(replace(goals, home=home), self._is_healthy, self._node_id)
        if new_leader in (old_leader, self._node_id):
            return None
        return _Move(group, home.host_id if home is not None else 0, new_leader, by_host.total())

    async def _apply(self, moves: list[_Move], limit: int, why: str) -> list[_Move]:
        """Store up to `limit` moves, the busiest first, whose new leaders have CPU to spare. Return those."""
        leaders = sorted({move.leader for move in moves})
        with_spare = [node for node in leaders if await self._cpu.has_spare(node)]
        self._declining.difference_update(with_spare)
        if newly_declining := set(leaders).difference(with_spare, self._declining):
            _logger.info("nodes have no CPU to spare for leaderships", nodes=sorted(newly_declining))
            self._declining.update(newly_declining)
        possible = [move for move in moves if move.leader in with_spare]
        chosen = sorted(possible, key=lambda move: move.requests, reverse=True)[:limit]
        if not chosen:
            return []
        assert all(move.leader != self._node_id for move in chosen), "a move must lead away from this node"
        try:
            await self._submit(SetHomes([[move.group, move.home] for move in chosen], self._clock.wall_ms()))
        except PlaitError:  # the next window tries again
            return []
        _logger.info("moving leaderships", partitions=len(chosen), why=why)
        return chosen
