"""Faults that leave a host alive but slow, for long enough that its leaderships can move.

The report counts whether they moved. That is no check: only a minority is set aside, so a host that was slow
shortly before can keep this one in service.
"""

from __future__ import annotations

from random import Random

import trio

from tests.chaos.boxes import Box, children
from tests.chaos.cloud.cpu import starved
from tests.chaos.fleet import Fleet
from tests.chaos.reservations import taken

SLOW_S_MIN = 20.0
SLOW_S_MAX = 25.0
DISK_MB_PER_S = (0.05, 0.1, 0.3)
"""Below what a node writes under the suite's load."""
ROUND_TRIPS_S = (0.2, 0.4, 0.6)
STATUS_S = 5.0


async def capped_disk(fleet: Fleet, random: Random) -> None:
    with taken(fleet, random) as (box,):
        mb_per_s = random.choice(DISK_MB_PER_S)
        fleet.events.note("slow", box, f"{mb_per_s} MB/s")
        with box.disk.speed.capped(mb_per_s):
            await _stay_slow(fleet, random, box, "capped disk")


async def slow_link(fleet: Fleet, random: Random) -> None:
    with taken(fleet, random) as (box,):
        round_trip_s = random.choice(ROUND_TRIPS_S)
        fleet.events.note("slow", box, f"{round_trip_s} s per round trip")
        with fleet.wires.slowed(box.name, round_trip_s):
            await _stay_slow(fleet, random, box, "slow link")


async def starved_cpu(fleet: Fleet, random: Random) -> None:
    with taken(fleet, random) as (box,):
        fleet.events.note("slow", box, "starved")
        with starved([box.pid, *children(box.pid)]):
            await _stay_slow(fleet, random, box, "starved CPU")


async def _stay_slow(fleet: Fleet, random: Random, box: Box, cause: str) -> None:
    await trio.sleep(random.uniform(SLOW_S_MIN, SLOW_S_MAX))
    leads = await _leaderships(fleet, box)
    if leads is None:
        fleet.events.reached(f"host with a {cause} gave no status")
    elif leads:
        fleet.events.reached(f"host with a {cause} still led")
    else:
        fleet.events.reached(f"host with a {cause} led nothing")


async def _leaderships(fleet: Fleet, box: Box) -> int | None:
    with trio.move_on_after(STATUS_S):
        status = await fleet.ask(lambda client: client.cluster_status())
        for node in status["nodes"]:
            if node["node"] == box.node_id:
                return node.get("leads")
    return None
