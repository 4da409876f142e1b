"""The cluster's move rate throttles new replicas, but not existing replicas that are catching up."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from cluster.catalogue.cluster_settings import MOVE_BYTES_PER_S_MIN
from node.node import Node
from tests.integration.cluster.growing_helpers import all_have, group_of
from tests.integration.clusters import retrying, until
from tests.integration.fleets import Fleet, running_fleet
from tests.integration.nodes import batch_of

RECORD = bytes(4_096)
RECORDS = 200
"""Each an entry of its own."""
MANY = 1_000


async def fill(node: Node, name: str, records: int = RECORDS) -> None:
    async with trio.open_nursery() as nursery:
        for _ in range(records):
            nursery.start_soon(retrying, lambda: node.broker.publisher.publish(name, 0, batch_of(RECORD), "test"))


def paced_bytes(fleet: Fleet) -> int:
    """Return the bytes that all nodes have sent to new replicas."""
    return sum(
        node.groups.throttle.sent_bytes + node.groups.snapshots.counters.paced_bytes_sent for node in fleet.nodes
    )


@pytest.mark.verify
async def test_move_rate_throttles_new_replicas_but_not_lagging_ones(
    tmp_path: Path,
) -> None:
    async with running_fleet(tmp_path) as fleet:
        first = await fleet.start(1)
        await first.broker.admin.create("topic", "events", {}).wait()
        await fill(first, "events")
        assert paced_bytes(fleet) == 0
        await fleet.start(2, join=1)
        await fleet.start(3, join=1)
        await fleet.has_members(group_of(first, "events"), [1, 2, 3], [])
        await all_have(fleet, "events", RECORDS, [1, 2, 3])
        moved = paced_bytes(fleet)
        assert moved >= 2 * (RECORDS - 64) * len(RECORD)
        await fleet.kill(3)
        await fill(fleet.node(1), "events")
        await fleet.start(3)
        await all_have(fleet, "events", 2 * RECORDS, [1, 2, 3])
        assert paced_bytes(fleet) <= moved


async def test_throttled_move_blocks_nothing_and_finishes_when_rate_is_raised(tmp_path: Path) -> None:
    async with running_fleet(tmp_path) as fleet:
        first = await fleet.start(1)
        await first.broker.admin.create("topic", "events", {}).wait()
        await fill(first, "events", MANY)
        await first.broker.cluster.change_settings({"move_bytes_per_s": MOVE_BYTES_PER_S_MIN}, []).wait()
        second, third = await fleet.start(2, join=1), await fleet.start(3, join=1)
        group = group_of(first, "events")
        await until(lambda: group in second.groups.opened and group in third.groups.opened)
        await until(lambda: first.groups.throttle.sent_bytes > 0)
        await fill(first, "events", 5)  # commits do not wait for learners
        await until(lambda: fleet.members(group) == ([1], [2, 3]))
        assert second.groups.opened[group].applied_index < MANY, "twice 4 MB take two minutes at that rate"
        await first.broker.cluster.change_settings({"move_bytes_per_s": None}, []).wait()
        await all_have(fleet, "events", MANY + 5, [1, 2, 3])
        await fleet.has_members(group, [1, 2, 3], [])
