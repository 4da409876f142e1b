"""Faults in which a node starts on a disk that is full, or on an older copy of its data directory."""

from __future__ import annotations

import shutil
from random import Random

import trio

from tests.chaos.fleet import Fleet
from tests.chaos.reservations import taken

STEP_S = (0.5, 2.0)
"""The time between two steps of a fault."""
SEVERAL_ELECTIONS_S = (3.0, 5.0)
FULL_STARTS = 3


async def start_on_full_disk(fleet: Fleet, random: Random) -> None:
    """Another program takes every free byte before each start. The node must become ready all the same."""
    with taken(fleet, random) as (box,):
        box.may_end = True  # it may use up its write-ahead log later
        try:
            for _ in range(FULL_STARTS):
                fleet.kill(box)
                box.disk.fill_up()
                await fleet.bring_back(box)
                await trio.sleep(random.uniform(*STEP_S))
        finally:
            box.disk.free()
        fleet.kill(box)
        await fleet.bring_back(box)
        box.may_end = False


async def copied_disk(fleet: Fleet, random: Random) -> None:
    """Start a node on a copy that was taken while it ran, with a node that lags, and the others only later."""
    with taken(fleet, random, len(fleet.members)) as boxes:
        copied, lagging, *others = boxes
        data = copied.disk.folder / "data"
        copy = copied.folder / "copy"
        copied.pause()
        await trio.to_thread.run_sync(shutil.copytree, data, copy)
        copied.resume()
        fleet.kill(lagging)
        await trio.sleep(random.uniform(*SEVERAL_ELECTIONS_S))  # the others confirm further messages
        for box in boxes:
            fleet.kill(box)
        shutil.rmtree(data)
        await trio.to_thread.run_sync(shutil.move, copy, data)
        fleet.launch(copied)
        fleet.launch(lagging)
        await trio.sleep(random.uniform(*SEVERAL_ELECTIONS_S))
        for box in others:
            fleet.launch(box)
        for box in boxes:
            await fleet.bring_back(box)
