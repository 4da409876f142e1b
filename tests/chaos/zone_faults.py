"""The faults of `--grow`: growth to three hosts per zone, and the loss of a whole zone."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from random import Random
from uuid import uuid4

import trio

from plait.client.client import Client
from plait.wire.errors import NotFound
from tests.chaos.boxes import Box, BoxFailed
from tests.chaos.faults import DOWN_S_MAX, Kind, links_around
from tests.chaos.fleet import GROWN_HOSTS, SERVICE_S, Fleet
from tests.chaos.reservations import reserved
from tests.chaos.spread import SPREAD_S, until_spread
from tests.chaos.zones import RACKS

QUEUE = "zone-loss"
PARTITIONS = GROWN_HOSTS
NEW_QUEUE = "created-in-zone-loss"
POLL_S = 0.5


async def grow(fleet: Fleet, random: Random) -> None:
    await fleet.grow()
    await until_spread(fleet)
    fleet.events.say(f"{len(fleet.members)} hosts are up, and every partition has one replica per zone")


async def kill_zone(fleet: Fleet, random: Random) -> None:
    async with _zone_to_lose(fleet, random) as zone:
        for box in zone:
            fleet.kill(box)
        await _check_service_without(fleet, random, zone)
        for box in zone:
            fleet.launch(box)
        for box in zone:
            await fleet.bring_back(box)


async def cut_off_zone(fleet: Fleet, random: Random) -> None:
    """The zone's hosts still reach each other."""
    async with _zone_to_lose(fleet, random) as zone:
        pairs = links_around(fleet, zone)
        condition = random.choice(({"cut": True}, {"held": True}))
        fleet.events.note("wires", *zone, condition)
        fleet.wires.set(pairs, **condition)
        try:
            await _check_service_without(fleet, random, zone)
        finally:
            fleet.wires.heal(pairs)


@asynccontextmanager
async def _zone_to_lose(fleet: Fleet, random: Random) -> AsyncIterator[list[Box]]:
    """Yield a zone's hosts. The replicas must be spread before, and spread again afterwards."""
    rack = random.choice(RACKS)
    await fleet.ask(lambda client: client.queue(QUEUE, partitions=PARTITIONS, replicas=3))
    await until_spread(fleet)  # an earlier fault may have left a majority in one zone
    zone = [box for box in fleet.members if fleet.rack(box) == rack]
    with reserved(zone):
        yield zone
    await until_spread(fleet)


async def _check_service_without(fleet: Fleet, random: Random, zone: list[Box]) -> None:
    """Check during the failover, and again while the other zones rebuild the lost replicas."""
    others = [box for box in fleet.members if box not in zone]

    async def require(what: str, step: Callable[[Client], Awaitable[None]]) -> None:
        with trio.move_on_after(SERVICE_S) as limit:
            await fleet.ask(step, through=others)
        if limit.cancelled_caught:
            raise BoxFailed(f"no {what} within {SERVICE_S:g} s while {fleet.rack(zone[0])} is lost")
        fleet.events.note("zone lost", what)

    await require("service", partial(_use_cluster, fleet))
    await require("detection of the dead hosts", partial(_until_dead, zone))
    await trio.sleep(random.uniform(0, DOWN_S_MAX))
    await require("service during the rebuild", partial(_use_cluster, fleet))


async def _use_cluster(fleet: Fleet, client: Client) -> None:
    await _publish_and_consume(client)
    fleet.events.note("zone lost", f"every partition of {QUEUE} delivers")
    await client.queue(NEW_QUEUE)
    with suppress(NotFound):
        await client.delete(NEW_QUEUE)
    while (status := await client.cluster_status())["leaderless"]:
        fleet.events.note("leaderless", status["unhealthy"][0])
        await trio.sleep(POLL_S)


async def _publish_and_consume(client: Client) -> None:
    queue = await client.queue(QUEUE, create=False)
    value = uuid4().bytes  # an earlier attempt may have left messages
    for partition in range(PARTITIONS):
        await queue.publish(value, partition=partition)
    missing = set(range(PARTITIONS))
    async with queue.consume() as consumer:
        while missing:
            message = await anext(consumer)
            await message.ack()
            if message.value == value:
                missing.discard(message.partition)


async def _until_dead(zone: list[Box], client: Client) -> None:
    while True:
        status = await client.cluster_status()
        dead = {host["node"] for host in status["nodes"] if host["state"] == "dead"}
        if all(box.node_id in dead for box in zone):
            return
        await trio.sleep(POLL_S)


GROWTH = Kind("growth", grow, weight=0, alone=True, extra_s=SPREAD_S)
ZONE_LOSSES = (
    Kind("zone killed", kill_zone, weight=3, alone=True, extra_s=SPREAD_S),
    Kind("zone cut off", cut_off_zone, weight=3, alone=True, extra_s=SPREAD_S),
)
