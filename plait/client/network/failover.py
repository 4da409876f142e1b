"""Failover policy: chooses the next broker and the delay before connecting. Does no I/O.

- If the connection fails, try the next address.
- On NotLeader with a known leader address, connect to the leader.
- On NotLeader without a leader, allow NO_LEADER_S for an election, then try the next address. Stay if the
  partition is offline: a switch would not help it, and would restart the consumers of all other partitions.
- If the broker says that its host is slow, try the next address.
- If the broker names a host in the client's rack, try that "nearer" host. Back off while it is unreachable.

Leader hints can be stale, so rapid redirects back off. Otherwise two brokers that point at each other would keep
the client in a busy loop.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from random import Random

from plait.client.network.address import parse_addresses
from plait.client.runtime.backoff import JitteredBackoff
from plait.common.backoff import Backoff
from plait.wire.errors import BadRequest, NotLeader, TlsFailed

NO_LEADER_S = 1.0
"""How long a broker may report no leader before the client tries another."""
STABLE_S = 2.0
"""A connection that lasts this long resets the redirect backoff."""
REDIRECT_WAIT_MAX_S = 0.25
"""Maximum delay before following a redirect."""
SLOW_RETRY_S = 60.0
"""Minimum time between two departures from the same slow host, in case the client ends up there again."""
NEARER_RETRY_S = 15.0
NEARER_RETRY_MAX_S = 3_600.0
"""The time between attempts to reach the client's rack doubles with each that fails."""
PATIENCE_MAX = 16
"""Maximum factor for the connect timeout of an address that keeps timing out."""

Address = tuple[str, int]


class Failover:
    """One client's failover state. Times are seconds on the caller's clock."""

    def __init__(self, addresses: Sequence[Address], random: Random) -> None:
        self.addresses = list(addresses)
        self._index = -1  # of the address tried last; `next` raises it to 0 for the first attempt
        self._target: Address | None = None
        """The address to try next, if it is not simply the next in the list."""
        self._current: Address = self.addresses[0]
        self._node_addresses: dict[int, Address] = {}
        self._failures = JitteredBackoff(random)
        self._redirects = JitteredBackoff(random)
        self._wait_s = 0.0
        self._failed: dict[Address, TlsFailed | None] = {}
        """The addresses that failed since the last connection, each with its TLS error, or None for another error.
        """
        self._timeouts: Counter[Address] = Counter()  # the timeouts of each address since the last connection
        self._stay_until_s: dict[Address, float] = {}
        """For each host that the client has left as slow, the time before which it will not leave that host again.
        """
        self._nearer: Address | None = None  # the host in the client's rack that is being tried
        self._nearer_due_s = -math.inf
        self._nearer_retries_s = Backoff(NEARER_RETRY_S, NEARER_RETRY_MAX_S)
        self._up_since_s: float | None = None
        self._leaderless_since_s: float | None = None

    @property
    def current(self) -> Address:
        return self._current

    @property
    def has_alternative(self) -> bool:
        """Whether more than one broker address is configured."""
        return len(self.addresses) > 1

    @property
    def patience(self) -> int:
        """The factor for the current address's connect timeout. It doubles with each timeout at that address."""
        return 1 << self._timeouts[self._current]

    @property
    def is_trying_nearer(self) -> bool:
        return self._current == self._nearer

    def next(self) -> tuple[Address, float]:
        """Return the next address and the seconds to wait before connecting."""
        wait_s = self._wait_s
        self._wait_s = 0.0
        target = self._target
        self._target = None
        if target is None:
            self._index = (self._index + 1) % len(self.addresses)
            target = self.addresses[self._index]
        elif target in self.addresses:
            self._index = self.addresses.index(target)
        self._current = target
        self._up_since_s = None
        self._leaderless_since_s = None
        return target, wait_s

    def on_connect(self, node_id: int, now_s: float) -> None:
        self._node_addresses[node_id] = self._current
        self._up_since_s = now_s
        if self.is_trying_nearer:
            self._nearer_retries_s.reset()
        self._nearer = None
        self._failures.reset()
        self._failed.clear()
        self._timeouts.clear()

    def on_failed_attempt(self, error: Exception) -> TlsFailed | None:
        """Record a failure. Return a TLS error if the client should stop reconnecting, and otherwise None.

        One node's bad certificate must not stop the client. So it stops only once every address has failed, and:

        - it has never been connected, and at least one of the failures is a TLS error, or
        - it has been connected before, and all of the failures are TLS errors.
        """
        if isinstance(error, TimeoutError) and self.patience < PATIENCE_MAX:
            self._timeouts[self._current] += 1
        self._failed[self._current] = error if isinstance(error, TlsFailed) else None
        if any(address not in self._failed for address in self.addresses):
            return None
        errors = [self._failed[address] for address in self.addresses]
        tls_errors = [failure for failure in errors if failure is not None]
        has_connected = bool(self._node_addresses)
        if has_connected and len(tls_errors) < len(errors):
            return None
        return tls_errors[0] if tls_errors else None

    def on_disconnect(self, now_s: float) -> None:
        """Record a disconnect or failed attempt, and compute the next delay."""
        stable = self._up_since_s is not None and now_s - self._up_since_s >= STABLE_S
        if stable:
            self._redirects.reset()
        is_redirected = self._target is not None
        attempt_failed = self._up_since_s is None
        if is_redirected:
            self._wait_s = 0.0 if stable else min(self._redirects.next_s(), REDIRECT_WAIT_MAX_S)
        elif attempt_failed or not self.has_alternative:
            self._wait_s = self._failures.next_s()
        # Otherwise a working connection has broken, and the next address is tried without a delay.

    def on_not_leader(self, error: NotLeader, now_s: float) -> bool:
        """Handle NotLeader, and return whether to switch brokers now."""
        target = self._leader_of(error)
        if error.offline or target == self._current:  # a broker that names itself is about to lead
            return False
        # `error.leader` is a node id. It can be set although the leader's address, `target`, is unknown.
        is_leaderless = target is None and not error.leader
        broker_waited_for_election = bool(error.searched_ms)
        if is_leaderless and not broker_waited_for_election:
            if self._leaderless_since_s is None:
                self._leaderless_since_s = now_s
            if now_s - self._leaderless_since_s < NO_LEADER_S:
                return False
        if target is None:  # no leader's address is known, so try the next configured one
            if not self.has_alternative:
                return False
            target = self.addresses[(self._index + 1) % len(self.addresses)]
        self._target = target
        return True

    def on_slow_host(self, now_s: float) -> bool:
        """Return whether to leave a broker whose host is slow."""
        if not self.has_alternative or now_s < self._stay_until_s.get(self._current, -math.inf):
            return False
        self._stay_until_s[self._current] = now_s + SLOW_RETRY_S
        return True

    def on_nearer_host(self, address: object, now_s: float) -> bool:
        """Return whether to leave for a host in the client's rack."""
        target = _parse(address)
        if target is None or target == self._current or now_s < self._nearer_due_s:
            return False
        self._target = self._nearer = target
        self._nearer_due_s = now_s + self._nearer_retries_s.next()
        return True

    def on_nearer_failed(self) -> None:
        self._nearer = None

    def on_success(self) -> None:
        """Reset the no-leader timer after a successful response."""
        self._leaderless_since_s = None

    def _leader_of(self, error: NotLeader) -> Address | None:
        """Return the leader's address from the error or an earlier connection, if known."""
        text = error.address
        node_id = error.leader
        if isinstance(text, str) and text:
            return _parse(text)
        return self._node_addresses.get(node_id) if isinstance(node_id, int) else None


def _parse(address: object) -> Address | None:
    """Parse an address that a broker has sent."""
    try:
        return parse_addresses(address)[0] if isinstance(address, str) else None
    except BadRequest:
        return None
