"""An operator removes a node or lowers a replica count while another node is down.

The cluster may refuse or defer the change, but the partitions that served before must still serve.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random

import trio

from plait.client.client import Client
from plait.wire.errors import InUse, NotFound
from tests.chaos.boxes import Box, BoxFailed
from tests.chaos.fleet import ASK_S, Fleet

QUEUE = "membership"
PARTITIONS = 6
POLL_S = 0.2
CHANGE_S = 2.0
"""Time for the cluster to make the change, if it is going to."""


async def remove_while_down(fleet: Fleet, random: Random) -> None:
    """Remove one of three nodes while another is down. A larger cluster drains the node instead."""
    down = random.choice(fleet.permanent)
    other = random.choice([box for box in fleet.permanent if fleet.may_share_partitions(down, box)])
    removes = len(fleet.members) == 3

    async def change(client: Client) -> None:
        while down.node_id not in (await client.cluster_status())["missing_nodes"]:  # noqa: ASYNC110 - it is asked
            await trio.sleep(POLL_S)
        with suppress(InUse):
            await client.change_node(other.node_id, "leaving" if removes else "draining")
            if removes:
                fleet.events.violation(f"{other} may leave while {down} is down")

    await _change_while_down(fleet, down, change)
    await fleet.ask(lambda client: client.change_node(other.node_id, "active"))


async def shrink_while_down(fleet: Fleet, random: Random) -> None:
    """Lower a queue's replica count while a node is down."""
    replicas = random.choice((1, 2))
    await _change_while_down(
        fleet, random.choice(fleet.members), lambda client: client.resize(QUEUE, replicas=replicas)
    )


async def _change_while_down(fleet: Fleet, down: Box, change: Callable[[Client], Awaitable[object]]) -> None:
    await fleet.ask(lambda client: client.queue(QUEUE, partitions=PARTITIONS, replicas=3))
    await fleet.ask(until_healthy)
    down.busy = True
    try:
        fleet.kill(down)
        await fleet.ask(change)
        await trio.sleep(CHANGE_S)
        try:
            await fleet.ask(_publish_everywhere)
        except BoxFailed as error:
            fleet.events.violation(f"a change of members stopped {QUEUE} while {down} was down: {error}")
        await fleet.bring_back(down)
    finally:
        down.busy = False
    await fleet.ask(_delete)


async def until_healthy(client: Client) -> None:
    """Wait for earlier faults to heal."""
    with trio.move_on_after(ASK_S / 2):
        while (await client.cluster_status())["unhealthy"]:  # noqa: ASYNC110 - it is asked
            await trio.sleep(POLL_S)


async def _publish_everywhere(client: Client) -> None:
    queue = await client.queue(QUEUE, create=False)
    for partition in range(PARTITIONS):
        await queue.publish(b"job", partition=partition)


async def _delete(client: Client) -> None:
    with suppress(NotFound):
        await (await client.queue(QUEUE, create=False)).delete()
