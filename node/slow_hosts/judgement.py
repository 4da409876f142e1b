"""Decides whether a host is slow, for how long it stays set aside, and which hosts may be set aside together.

A host that is *set aside* hands its leaderships to others. Rules:
- A host is slow only in comparison with a majority of the hosts that report delays. If all are slow, none is set
  aside.
- At most a minority of the hosts is set aside.
- A host that is set aside still votes and replicates, and leads what no other can. So a wrong judgement costs
  only speed.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from node.slow_hosts.delays import CAUSES, Cause, Delays, RecentDelays
from plait.common.backoff import Backoff

SLOW_SECONDS = 6
"""A host measures its delays once a second. It is slow if a delay was too high in 6 of the last 12 seconds."""
PEER_SECONDS = 3
"""A host reports to its peers the third highest delay of those 12 seconds.

When all hosts slow down together, their reports thus rise after 3 s, and each judges itself only after 6 s. By
then it sees that its peers are slow too, and does not set itself aside.
"""
FACTOR = 3
"""A host becomes slow at this multiple of its peers' delay, plus the cluster's tolerance."""
STILL_SLOW_FACTOR = 1.5
"""It stays slow above this multiple."""
WELL_MS = 60_000
"""How long a host must be well to lead again."""
WELL_MS_MAX = 16 * WELL_MS
"""WELL_MS doubles with each relapse, up to this, because a host may look well only while it leads nothing."""
RELAPSE_MS = 600_000
"""Becoming slow within this time after a recovery is a relapse."""

_SYMPTOMS: dict[Cause, str] = {
    "cpu": "it waited {:,} ms per second for the CPU",
    "disk": "writes to its disk took {:,} ms",
    "network": "round trips over its network took {:,} ms",
}


class Slowness(Struct, frozen=True):
    cause: Cause
    delay_ms: int
    peers_ms: int
    is_over: bool = False
    """Whether the host is well again, but not yet for long enough."""

    @property
    def delays_clients(self) -> bool:
        """Whether the host's own clients notice. A slow disk does not delay the requests that it forwards."""
        return self.cause != "disk" and not self.is_over

    def describe(self) -> str:
        text = f"{_SYMPTOMS[self.cause].format(self.delay_ms)}, against {self.peers_ms:,} ms on other hosts"
        return f"{text}; it has recovered, and leads again if it stays well" if self.is_over else text


def delays_for_peers(recent: RecentDelays) -> Delays:
    """Return the delays to report. A measure with too few samples, as for a seldom used disk, gives its lowest."""
    return recent.lowest() | recent.reached_in(PEER_SECONDS)  # dicts by measure; the second overrides the first


def find_slowness(
    recent: RecentDelays, peers: Sequence[Delays], tolerance_ms: int, known: Slowness | None = None
) -> Slowness | None:
    """Return the first cause for which this host is much slower than its peers, if any.

    `known` is the host's earlier slowness. Its cause is checked with a lower factor, and against the peers' old
    delay if too few report one now. So a host does not count as well just because a peer is down or a little busy.
    """
    own = recent.reached_in(SLOW_SECONDS)
    for cause in CAUSES:
        peers_ms = _majority_delay_ms(peers, cause)
        factor: float = FACTOR
        if known is not None and known.cause == cause:
            factor = STILL_SLOW_FACTOR
            if peers_ms is None:
                peers_ms = known.peers_ms
        if cause not in own or peers_ms is None:
            continue
        # A busy event loop notices late that a write or request has completed, which is no fault of the device.
        # So the disk or network is never expected to be faster than this host's event loop delay, `own["loop"]`.
        expected_ms = peers_ms if cause == "cpu" else max(peers_ms, own.get("loop", 0))
        if own[cause] > factor * expected_ms + tolerance_ms:
            return Slowness(cause, own[cause], peers_ms)
    return None


def _majority_delay_ms(peers: Sequence[Delays], cause: Cause) -> int | None:
    """Return the delay within which a majority of the hosts stays, or None if too few peers report one.

    This host is the one being judged, so peers alone must form that majority. With four peers, it takes three of
    the five hosts, and the result is the third lowest delay.
    """
    delays_ms = sorted(delays[cause] for delays in peers if cause in delays)
    hosts = len(delays_ms) + 1  # with this one
    majority = hosts // 2 + 1
    return delays_ms[majority - 1] if len(delays_ms) >= majority else None


def majority_round_trip_ms(round_trips_ms: Sequence[int]) -> int:
    """Return the time in which enough peers respond to form a majority with this host."""
    peers_needed = (len(round_trips_ms) + 1) // 2
    return sorted(round_trips_ms)[peers_needed - 1]


def choose_set_aside(slow: Mapping[int, Slowness], hosts: int) -> dict[int, Slowness]:
    """Return at most a minority of the hosts: first those that are still slow, then by id.

    The order ignores the delays, which change often, so that all nodes choose the same.
    """
    in_order = sorted(slow, key=lambda host: (slow[host].is_over, host))
    minority = max(0, hosts - 1) // 2
    return {host: slow[host] for host in in_order[:minority]}


class Recovery:
    """Keeps a host's slowness until the host has been well for a while."""

    def __init__(self) -> None:
        self.slowness: Slowness | None = None
        self._backoff = Backoff(WELL_MS, WELL_MS_MAX)
        self._well_ms = WELL_MS
        self._until_ms: int | None = None  # when the host was last measured as slow, plus `_well_ms`

    def update(self, now_ms: int, measured: Slowness | None) -> None:
        if measured is not None:
            if self.slowness is None:
                is_relapse = self._until_ms is not None and now_ms < self._until_ms + RELAPSE_MS
                if not is_relapse:
                    self._backoff.reset()
                self._well_ms = self._backoff.next()
            self.slowness = measured
            self._until_ms = now_ms + self._well_ms
        elif self.slowness is not None and self._until_ms is not None:
            self.slowness = replace(self.slowness, is_over=True) if now_ms < self._until_ms else None
