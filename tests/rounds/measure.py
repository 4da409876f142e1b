"""Declares operations, and counts their rounds from the virtual time that they take.

An operation runs once with only a link delay and once with only a sync delay. Its time, divided by the delay, is
the count. The delay is far shorter than the broker's timers, so an operation that waits for one exceeds its cap.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from statistics import median_high
from typing import NamedTuple

import trio

from tests.integration.zones.cluster import simulate_zones

DELAY_S = 0.001
WARM_UPS = 2
REPEATS = 3
REQUESTS = 2 * (WARM_UPS + REPEATS)
"""How often each request runs, for operations that must prepare as many messages."""


class Rounds(NamedTuple):
    round_trips: float
    syncs: float

    def __str__(self):
        terms = [f"{count:g}{unit}" for count, unit in ((self.round_trips, "R"), (self.syncs, "S")) if count]
        return " + ".join(terms) or "0"


@dataclass(frozen=True)
class Operation:
    title: str
    prepare: Callable
    caps: dict[str, Rounds]
    """By the node that the client uses: "leader" or "other"."""
    authentication: bool
    delay_s: float

    @property
    def name(self):
        return self.prepare.__name__


def operation(title, *, leader=None, other=None, authentication=False, delay_s=DELAY_S):
    """Declare an operation, with caps of (round trips, syncs) through the leader's node and through another.

    The function takes the `Zones` and a `Case`, and returns an async function that makes one request. If only a
    part of that request counts, it returns the part's duration in seconds.
    """
    caps = {through: Rounds(*cap) for through, cap in (("leader", leader), ("other", other)) if cap}
    return lambda prepare: Operation(title, prepare, caps, authentication, delay_s)


class Case:
    """One operation through one kind of node. Its queue, topic or stream is called `name`."""

    def __init__(self, zones, name, through):
        self.name = f"{name}-{through}"
        self._zones = zones
        self._through = through

    async def node(self):
        """Return the client's node, once `name` exists. The other node does not lead the catalogue either."""
        await self._zones.settle()
        leader = self._zones.leader(self.name)
        if self._through == "leader":
            return leader
        return self._zones.other_than(leader, self._zones.catalogue_leader())


def measure(operations, seed=0):
    """Return the `Rounds` by operation name and kind of node. Operations share a cluster, to save CPU time."""
    counts = {}
    for authentication in (False, True):
        if chosen := [each for each in operations if each.authentication == authentication]:
            counts |= simulate_zones(partial(_measure_all, chosen), authentication=authentication, seed=seed)
    return counts


async def duration_s(request):
    start_s = trio.current_time()
    part_s = await request()
    if part_s is not None:
        return part_s
    return trio.current_time() - start_s


async def _measure_all(operations, zones):
    counts = {}
    for each in operations:
        for through in each.caps:
            request = await each.prepare(zones, Case(zones, each.name, through))
            round_trips = await _count(zones, request, round_trip_s=each.delay_s, sync_s=0)
            syncs = await _count(zones, request, round_trip_s=0, sync_s=each.delay_s)
            counts[each.name, through] = Rounds(round_trips, syncs)
    return counts


async def _count(zones, request, round_trip_s, sync_s):
    zones.round_trip_s = round_trip_s
    zones.sync_s = sync_s
    for _ in range(WARM_UPS):
        await request()
    durations_s = [await duration_s(request) for _ in range(REPEATS)]
    count = round(median_high(durations_s) / (round_trip_s + sync_s), 2)
    return math.ceil(count * 2) / 2  # a message in one direction is half a round trip
