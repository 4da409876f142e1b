"""The cluster's own comparison of replicas, during the faults and at the end. It must never find a difference."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING

import trio

from plait.wire.errors import PlaitError

if TYPE_CHECKING:
    from node.comparison.results import ComparisonStatus
    from tests.sim.cluster.brokers.world import BrokerWorld

POLL_S = 0.2
ANSWER_S = 2.0
"""A node that has crashed meanwhile never answers."""
SHARE_WITH_FAULTS = 0.5
"""The share of the seeds that also compare while faults strike."""


async def compare_during_faults(world: BrokerWorld) -> None:
    random = Random(f"comparisons {world.plan.seed}")
    if random.random() >= SHARE_WITH_FAULTS:
        return
    while not world.healed.is_set():
        await trio.sleep(random.uniform(0.2, 3.0))
        if world.lives() and not world.healed.is_set():
            world.events.reached("replicas compared during faults")
            await _ask(random.choice(world.lives()), request=0)


async def _ask(life, request: int):
    with trio.move_on_after(ANSWER_S):
        try:
            return await life.node.broker.cluster.compare(request, {}).wait()
        except PlaitError:
            pass
    return None


async def compare(world: BrokerWorld) -> ComparisonStatus:
    """Return the result of a comparison that begins now."""
    request = 0
    while True:
        for life in world.lives():
            progress = await _ask(life, request)
            if progress is not None and progress.finished:
                return progress.status
            if progress is not None:
                request = progress.request
                break
        await trio.sleep(POLL_S)


def objections(world: BrokerWorld, status: ComparisonStatus) -> list[str]:
    """Only a node with a disk that a fault has damaged for good may leave replicas uncompared."""
    found = [f"{each.partition} differs at {each.index}: {each.sides}" for each in status.mismatches]
    if status.found and not found:
        found.append(f"{status.found} deleted groups differed")
    if not any(box.doubtful for box in world.boxes):
        found += [f"{each.partition} was not compared: {each.reason}" for each in status.last.unknown_groups]
    return found
