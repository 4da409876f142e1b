"""Failover policy: chooses the next broker and the delay before connecting. Does no I/O.

- If the connection fails, try the next address.
- On NotLeader with a known leader address, connect to the leader.
- On NotLeader without a leader, allow NO_LEADER_S for an election, then try the next address.

Leader hints can be stale, so rapid redirects back off. Otherwise two brokers that point at each other would keep
the client in a busy loop.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from plait.client.address import parse_addresses
from plait.client.backoff import Backoff
from plait.wire.errors import BadRequest, NotLeader

NO_LEADER_S = 1.0
"""How long a broker may report no leader before the client tries another."""
CALM_S = 2.0
"""A connection that lasts this long resets the redirect backoff."""
MOVE_WAIT_MAX_S = 0.25
"""Maximum delay before following a redirect."""

Address = tuple[str, int]


class Route:
    """One client's failover state. Times are seconds on the caller's clock."""

    def __init__(self, addresses: Sequence[Address], random: Random) -> None:
        self.addresses = list(addresses)
        self._turn = -1
        self._goal: Address | None = None
        self._current: Address = self.addresses[0]
        self._of_node: dict[int, Address] = {}
        self._failures = Backoff(random)
        self._moves = Backoff(random)
        self._wait_s = 0.0
        self._up_since_s: float | None = None
        self._leaderless_since_s: float | None = None

    @property
    def has_choice(self) -> bool:
        """Whether more than one broker address is configured."""
        return len(self.addresses) > 1

    def next(self) -> tuple[Address, float]:
        """Return the next address and the seconds to wait before connecting."""
        wait_s, self._wait_s = self._wait_s, 0.0
        goal, self._goal = self._goal, None
        if goal is None:
            self._turn = (self._turn + 1) % len(self.addresses)
            goal = self.addresses[self._turn]
        elif goal in self.addresses:
            self._turn = self.addresses.index(goal)
        self._current = goal
        self._up_since_s = self._leaderless_since_s = None
        return goal, wait_s

    def came_up(self, node_id: int, now_s: float) -> None:
        """Record a successful handshake with `node_id`."""
        self._of_node[node_id] = self._current
        self._up_since_s = now_s
        self._failures.reset()

    def ended(self, now_s: float) -> None:
        """Record a disconnect or failed attempt, and compute the next delay."""
        calm = self._up_since_s is not None and now_s - self._up_since_s >= CALM_S
        if calm:
            self._moves.reset()
        if self._goal is not None:
            self._wait_s = 0.0 if calm else min(self._moves.next_s(), MOVE_WAIT_MAX_S)
        elif self._up_since_s is None or not self.has_choice:
            self._wait_s = self._failures.next_s()

    def refused(self, error: NotLeader, now_s: float) -> bool:
        """Handle NotLeader, and return whether to switch brokers now."""
        goal = self._leader_of(error)
        if goal == self._current:
            return False  # this broker is about to become leader
        searched = bool(error.details.get("searched_ms"))  # the broker has already waited for a leader
        if goal is None and not error.details.get("leader") and not searched:
            if self._leaderless_since_s is None:
                self._leaderless_since_s = now_s
            if now_s - self._leaderless_since_s < NO_LEADER_S:
                return False
        if goal is None:
            if not self.has_choice:
                return False
            goal = self.addresses[(self._turn + 1) % len(self.addresses)]
        self._goal = goal
        return True

    def led(self) -> None:
        """Reset the no-leader timer after a successful response."""
        self._leaderless_since_s = None

    def _leader_of(self, error: NotLeader) -> Address | None:
        """Return the leader's address from the error or an earlier connection, if known."""
        text, node_id = error.details.get("address"), error.details.get("leader")
        if isinstance(text, str) and text:
            try:
                return parse_addresses(text)[0]
            except BadRequest:
                return None
        return self._of_node.get(node_id) if isinstance(node_id, int) else None
