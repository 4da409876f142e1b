"""Fault injectors. Each function injects one kind of fault, waits, and returns after healing it.

A fault reserves the nodes that it affects. It raises BoxFailed if a node does not recover.
"""

from __future__ import annotations

import os
import shutil
import signal
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from random import Random

import trio

import plait
from plait.client.client import Client
from tests.chaos.boxes import Box, BoxFailed, is_running, until
from tests.chaos.disk_faults import copied_disk, start_on_full_disk
from tests.chaos.fleet import ASK_S, Fleet
from tests.chaos.membership_faults import remove_while_down, shrink_while_down, until_healthy
from tests.chaos.paused_leader import paused_leader
from tests.chaos.reservations import NotNow, taken
from tests.chaos.slow_host_faults import SLOW_S_MAX, capped_disk, slow_link, starved_cpu
from tests.chaos.wires import Names, both

DOWN_S_MAX = 4.0
"""Longest time that a node is down or stopped."""
FAULT_S_MAX = 5.0
"""Longest time that a wire or a disk is bad."""
POLL_S = 0.2
"""Poll interval while a node is being removed."""
EARLY_S_MAX = 0.8
"""A node that is killed while it starts is killed within this time."""
CLOCK_STEP_S_MAX = 7_200
"""Maximum clock skew."""
WRONG_START_S = 10 * 86_400
WRITES_PER_S = (3, 40)
"""Of a slow disk."""
HUNG_QUEUE = "hung-disk"
IDLE_QUEUE = "idle"
IDLE_PARTITIONS = 200


async def _pause(random: Random, longest_s: float, least_s: float = 0.1) -> None:
    await trio.sleep(random.uniform(least_s, longest_s))


# processes


async def kill(fleet: Fleet, random: Random) -> None:
    """SIGKILL; now and then once more while it starts."""
    with taken(fleet, random) as (box,):
        fleet.kill(box)
        await _pause(random, DOWN_S_MAX)
        if random.random() < 0.2:
            fleet.launch(box)
            await _pause(random, EARLY_S_MAX, 0.0)
            fleet.kill(box)
        await fleet.bring_back(box)


async def kill_with_idle_groups(fleet: Fleet, random: Random) -> None:
    """SIGKILL while many Raft groups are idle. All of them must serve before the node returns."""

    async def publish_everywhere(client: Client) -> None:
        queue = await client.queue(IDLE_QUEUE, partitions=IDLE_PARTITIONS, replicas=3)
        async with queue.producer() as producer:
            for partition in range(IDLE_PARTITIONS):
                await producer.send(b"job", partition=partition)

    with taken(fleet, random) as (box,):
        await fleet.ask(publish_everywhere)
        await _pause(random, 3.0, 2.0)
        fleet.kill(box)
        await _pause(random, 2.0)
        await fleet.ask(publish_everywhere)
        await fleet.bring_back(box)
        await fleet.ask(lambda client: _delete(client, IDLE_QUEUE))


async def _delete(client: Client, name: str) -> None:
    with suppress(plait.NotFound):
        await (await client.queue(name, create=False)).delete()


async def vanish(fleet: Fleet, random: Random) -> None:
    """Simulate a lost machine: peers do not even get a RST."""
    with taken(fleet, random) as (box,):
        pairs = links_around(fleet, [box])
        fleet.wires.set(pairs, held=True)
        fleet.kill(box)
        await _pause(random, DOWN_S_MAX)
        fleet.wires.heal(pairs)
        await fleet.bring_back(box)


async def stop_and_go(fleet: Fleet, random: Random) -> None:
    """SIGSTOP and SIGCONT."""
    with taken(fleet, random) as (box,):
        box.pause()
        try:
            await _pause(random, DOWN_S_MAX)
        finally:
            box.resume()


async def restart_all(fleet: Fleet, random: Random) -> None:
    """SIGKILL for every node at once; they start in any order."""
    with taken(fleet, random, len(fleet.members)) as boxes:
        for box in boxes:
            fleet.kill(box)
        for box in boxes:
            await _pause(random, 0.5, 0.0)
            fleet.launch(box)
        for box in boxes:
            await fleet.bring_back(box)


async def rolling_restart(fleet: Fleet, random: Random) -> None:
    """SIGTERM for one node after the other, as for an upgrade."""
    with taken(fleet, random, len(fleet.members)) as boxes:
        for box in boxes:
            await box.stop()
            await fleet.bring_back(box)


async def kill_in_rolling_restart(fleet: Fleet, random: Random) -> None:
    """A rolling restart during which another node is killed."""
    with taken(fleet, random, len(fleet.members)) as boxes:
        unlucky = random.randrange(len(boxes))
        for at, box in enumerate(boxes):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(box.stop)
                if at == unlucky:
                    await _pause(random, 0.5, 0.0)
                    fleet.kill(random.choice(boxes))
            for each in boxes:
                await fleet.bring_back(each)


# shards


async def kill_shard(fleet: Fleet, random: Random) -> None:
    """SIGKILL for one shard, which its supervisor must restart."""
    with taken(fleet, random) as (box,):
        pid = await _signal_shard(fleet, box, random, signal.SIGKILL)
        await until(lambda: not is_running(pid))
        await fleet.bring_back(box)


async def stop_shard(fleet: Fleet, random: Random) -> None:
    """SIGSTOP and SIGCONT for one shard, at times for long enough that it is declared dead."""
    with taken(fleet, random) as (box,):
        await _signal_shard(fleet, box, random, signal.SIGSTOP)
        try:
            await _pause(random, 2 * DOWN_S_MAX)
        finally:
            box.resume()


async def _signal_shard(fleet: Fleet, box: Box, random: Random, number: signal.Signals) -> int:
    await fleet.bring_back(box)
    shard, pid = random.choice(list(enumerate(box.shard_pids())))
    fleet.events.note(number.name, box, f"shard {shard}")
    os.kill(pid, number)
    return pid


async def change_shards(fleet: Fleet, random: Random) -> None:
    """A node restarts with a shard more or less, is killed while replicas move, and returns as it was."""

    async def is_settled(client: Client) -> bool:
        own = next(node for node in (await client.cluster_status())["nodes"] if node["node"] == box.node_id)
        return [each["shard"] for each in own.get("shards", ())] == list(range(fleet.shards))

    with taken(fleet, random) as (box,):
        await box.stop()
        box.shards += random.choice((-1, 1))
        await fleet.bring_back(box)
        await _pause(random, 2 * DOWN_S_MAX)
        fleet.kill(box)
        box.shards = fleet.shards
        await fleet.bring_back(box)
        while not await fleet.ask(is_settled):  # noqa: ASYNC110 - it is asked
            await trio.sleep(POLL_S)
        await fleet.bring_back(box)


# wires


def links_around(fleet: Fleet, boxes: list[Box]) -> list[Names]:
    """Return all links to and from these nodes."""
    names = [box.name for box in boxes]
    return both([(name, other.name) for name in names for other in fleet.boxes if other.name not in names])


def _some(fleet: Fleet, random: Random, box: Box) -> list[Names]:
    """Choose all links of one node, or those between two nodes, in both directions."""
    others = [other for other in fleet.members if fleet.may_share_partitions(box, other)]
    if random.random() < 0.5:
        return links_around(fleet, [box])
    return both([(box.name, random.choice(others).name)])


async def _with(fleet: Fleet, random: Random, pairs: list[Names], **condition: object) -> None:
    fleet.events.note("wires", pairs, condition)
    fleet.wires.set(pairs, **condition)
    try:
        await _pause(random, FAULT_S_MAX)
    finally:
        fleet.wires.heal(pairs)


async def cut(fleet: Fleet, random: Random) -> None:
    """Partition a node or a pair of nodes, resetting their connections."""
    with taken(fleet, random) as (box,):
        await _with(fleet, random, _some(fleet, random, box), cut=True)


async def drop(fleet: Fleet, random: Random) -> None:
    """Partition silently, without resets."""
    with taken(fleet, random) as (box,):
        await _with(fleet, random, _some(fleet, random, box), held=True)


async def unstable_node(fleet: Fleet, random: Random) -> None:
    """Cut off a node, or one of its links, and reconnect it, several times."""
    with taken(fleet, random) as (box,):
        pairs = _some(fleet, random, box)
        for _ in range(random.randint(2, 4)):
            await _with(fleet, random, pairs, **{random.choice(("cut", "held")): True})
            await _pause(random, 2.0)


async def drop_one_way(fleet: Fleet, random: Random) -> None:
    """Partition silently in one direction."""
    with taken(fleet, random) as (box,):
        outward = random.random() < 0.5
        pairs = _some(fleet, random, box)
        await _with(fleet, random, [pair for pair in pairs if (pair[0] == box.name) == outward], held=True)


async def slow_wire(fleet: Fleet, random: Random) -> None:
    """Slow down the links."""
    with taken(fleet, random) as (box,):
        delay_s, bytes_per_s = random.uniform(0.005, 0.3), random.choice((0, 30_000, 300_000))
        await _with(fleet, random, _some(fleet, random, box), delay_s=delay_s, bytes_per_s=bytes_per_s)


async def lossy_wire(fleet: Fleet, random: Random) -> None:
    """Connections stall and break by chance."""
    with taken(fleet, random) as (box,):
        stall, reset = random.randrange(1, 30), random.choice((0.0, 0.5, 5.0))
        pairs = _some(fleet, random, box)
        await _with(fleet, random, pairs, stall_percent=stall, stall_s=0.25, reset_percent=reset)


# disks


async def full_disk(fleet: Fleet, random: Random) -> None:
    """Nothing, or hardly anything, is free; now and then the node is started so."""
    with taken(fleet, random) as (box,):
        box.may_end = True
        try:
            fleet.events.note("full", box, box.disk.fill(random))
            await _pause(random, FAULT_S_MAX)
            if random.random() < 0.25:
                fleet.kill(box)
                fleet.launch(box)
                await _pause(random, DOWN_S_MAX)
        finally:
            box.disk.free()
        await _bring_back_after_trouble(fleet, box)


async def read_only_disk(fleet: Fleet, random: Random) -> None:
    """Make the file system read-only, then remount it and restart the node."""
    with taken(fleet, random) as (box,):
        box.may_end = True
        box.disk.break_down()
        await _pause(random, FAULT_S_MAX)
        if not box.is_up:
            fleet.events.reached("node exited after a disk error")
        fleet.kill(box)
        box.disk.mend()
        await _bring_back_after_trouble(fleet, box)


async def _bring_back_after_trouble(fleet: Fleet, box: Box) -> None:
    """A process that has met trouble may end a moment later."""
    if box.ended is not None:
        fleet.events.reached("node exited after a disk error")
    try:
        await fleet.bring_back(box)
    except BoxFailed:
        if box.ended is None:
            raise
        await fleet.bring_back(box)
    box.may_end = False


async def hung_disk(fleet: Fleet, random: Random) -> None:
    """Writes block. The node must report that, lead no replicated group and still forward a publish."""
    with taken(fleet, random) as (box,):
        await fleet.ask(lambda client: client.queue(HUNG_QUEUE, replicas=3))
        await fleet.ask(until_healthy)  # a group with a lost node and a hung one has no majority
        with box.disk.frozen():
            with trio.move_on_after(ASK_S) as limit:
                async with fleet.access.operator([box.native], deadline_s=ASK_S) as client:
                    await _until_withdrawn(client, box)
                    await (await client.queue(HUNG_QUEUE, create=False)).publish(b"forwarded")
            if limit.cancelled_caught:
                fleet.events.violation(f"{box} leads, is ready or forwards nothing while its disk hangs")
            await _pause(random, FAULT_S_MAX)


async def _until_withdrawn(client: Client, box: Box) -> None:
    while True:
        own = next(node for node in (await client.cluster_status())["nodes"] if node["node"] == box.node_id)
        if not own["leads"] and any("hung" in reason for reason in own["not_ready"]):
            return
        await trio.sleep(POLL_S)


async def slow_disk(fleet: Fleet, random: Random) -> None:
    """A few writes a second."""
    with taken(fleet, random) as (box,):
        box.disk.slow_down(random.randint(*WRITES_PER_S))
        try:
            await _pause(random, FAULT_S_MAX)
        finally:
            box.disk.slow_down(0)


# clocks


async def clock_step(fleet: Fleet, random: Random) -> None:
    """The wall clock is wrong, and then right again: a step in each direction."""
    with taken(fleet, random) as (box,):
        step_s = random.choice((-1, 1)) * random.choice((2.0, 60.0, random.uniform(0, CLOCK_STEP_S_MAX)))
        fleet.events.note("clock", box, f"{step_s:+.1f} s")
        box.step_clock(step_s)
        try:
            await _pause(random, FAULT_S_MAX)
        finally:
            box.step_clock(0)


async def start_with_wrong_clock(fleet: Fleet, random: Random) -> None:
    """The error is beyond the topics' retention, and lasts long enough for the node to lead and to check that."""
    with taken(fleet, random) as (box,):
        await box.stop()
        box.step_clock(random.choice((-1, 1, 1)) * WRONG_START_S)
        try:
            await fleet.bring_back(box)
            await _pause(random, 10.0, 6.0)
        finally:
            box.step_clock(0)


# members


async def join(fleet: Fleet, random: Random) -> None:
    """A new node joins with an empty disk; it, or another one, is killed while replicas move to it."""
    box = fleet.spare
    if box.in_fleet:
        raise NotNow
    with taken(fleet, random) as (other,):
        box.node_id, box.busy, box.in_fleet = 0, True, True
        try:
            box.disk.erase()
            fleet.launch(box)
            await _pause(random, 3.0, 0.0)
            victim = random.choice((box, other))
            fleet.kill(victim)
            await _pause(random, 2.0)
            for each in (other, box):
                await fleet.bring_back(each)
        finally:
            box.busy = False


async def lose(fleet: Fleet, random: Random) -> None:
    """The node that joined is lost with its disk; others take over what it had, and one of them is killed then."""
    box = fleet.spare
    if not box.in_fleet or box.busy:
        raise NotNow
    with taken(fleet, random) as (other,):
        if other is box:
            raise NotNow
        fleet.kill(box)
        box.in_fleet = False
        fleet.lost_ids.append(box.node_id)
        await _pause(random, DOWN_S_MAX)
        fleet.kill(other)
        await _pause(random, 2.0)
        await fleet.bring_back(other)


async def leave(fleet: Fleet, random: Random) -> None:
    """The node that joined is removed by an operator; it, or another, is killed while its replicas move away."""
    box = fleet.spare
    if not box.in_fleet or box.busy:
        raise NotNow
    with taken(fleet, random) as (other,):
        if other is box:
            raise NotNow
        box.busy = True
        try:
            await fleet.ask(lambda client: client.change_node(box.node_id, "leaving"))
            await _pause(random, 1.0, 0.0)
            victim = random.choice((box, other))
            fleet.kill(victim)
            await _pause(random, 1.0)
            fleet.launch(victim)
            while await fleet.ask(lambda client: _knows(client, box)):  # noqa: ASYNC110 - it is asked
                await trio.sleep(POLL_S)
            fleet.events.note("removed", box)
            await fleet.bring_back(other)
            fleet.kill(box)
            box.in_fleet = False
        finally:
            box.busy = False


async def _knows(client: Client, box: Box) -> bool:
    return any(node["node"] == box.node_id for node in (await client.cluster_status())["nodes"])


@dataclass(frozen=True, slots=True)
class Kind:
    """One kind of fault."""

    name: str
    strike: Callable[[Fleet, Random], Awaitable[None]]
    weight: int
    alone: bool = False
    """Never overlaps with another fault."""
    extra_s: float = 0
    """What a fault that lasts long by design adds to the run's time budget."""


KINDS = (
    Kind("kill", kill, 14),
    Kind("vanish", vanish, 6),
    Kind("stop and go", stop_and_go, 10),
    Kind("paused leader", paused_leader, 8, alone=True),
    Kind("unstable node", unstable_node, 6),
    Kind("cut", cut, 8),
    Kind("drop", drop, 8),
    Kind("drop one way", drop_one_way, 8),
    Kind("slow wire", slow_wire, 6),
    Kind("lossy wire", lossy_wire, 8),
    Kind("full disk", full_disk, 6),
    Kind("start on a full disk", start_on_full_disk, 3, alone=True),
    Kind("copied disk", copied_disk, 3, alone=True),
    Kind("read-only disk", read_only_disk, 5),
    Kind("slow disk", slow_disk, 5),
    Kind("capped disk", capped_disk, 5, extra_s=SLOW_S_MAX),
    Kind("slow link", slow_link, 5, extra_s=SLOW_S_MAX),
    Kind("starved CPU", starved_cpu, 5, extra_s=SLOW_S_MAX),
    Kind("hung disk", hung_disk, 4, alone=True),
    Kind("kill with idle groups", kill_with_idle_groups, 2, alone=True),
    Kind("clock step", clock_step, 5),
    Kind("start with a wrong clock", start_with_wrong_clock, 2, alone=True),
    Kind("kill while one joins", join, 4, alone=True),
    Kind("kill while one leaves", leave, 3, alone=True),
    Kind("remove while one is down", remove_while_down, 3, alone=True),
    Kind("shrink while one is down", shrink_while_down, 3, alone=True),
    Kind("lost, and kill", lose, 2, alone=True),
    Kind("rolling restart", rolling_restart, 2, alone=True),
    Kind("kill in rolling restart", kill_in_rolling_restart, 3, alone=True),
    Kind("all at once", restart_all, 3, alone=True),
)
SHARD_KINDS = (
    Kind("kill shard", kill_shard, 14),
    Kind("stop shard", stop_shard, 6),
    Kind("change shards", change_shards, 6, alone=True),
)


def possible(fleet: Fleet) -> tuple[list[Kind], dict[str, str]]:
    """Return the faults that this machine supports, and the reasons for skipping the others."""
    why_not: dict[str, str] = {}
    if fleet.shelf.why_not:
        why_not |= dict.fromkeys(("full disk", "start on a full disk", "read-only disk"), fleet.shelf.why_not)
    if fleet.shelf.why_not or not shutil.which("fsfreeze"):
        why_not["hung disk"] = fleet.shelf.why_not or "fsfreeze is not installed"
    if fleet.shelf.why_not_slow:
        why_not["slow disk"] = fleet.shelf.why_not_slow
    if fleet.spare.disk.speed is None:
        why_not["capped disk"] = "it needs Linux and a C compiler"
    kinds = KINDS + SHARD_KINDS if fleet.shards > 1 else KINDS
    return [kind for kind in kinds if kind.name not in why_not], why_not
