"""A group member's session while its coordinator is away. All times are simulated."""

import pytest
import trio

from node.coordinator.registry import coordinator_of
from tests.integration.simulated_cluster import HOSTS, simulate
from tests.sampling import sampled


def rebalances(seed, disturb):
    """Return a lone member's callbacks from the disturbance on."""
    events = []

    async def run(world):
        async with world.client() as client:
            await client.topic("events", partitions=2)
        await trio.sleep(20)
        group = coordinator_of(world.nodes[1].metadata.catalogue, "s")
        (leader,) = (each for each, node in world.nodes.items() if node.replicas.group(group).ready)
        async with world.client(leader % 3 + 1) as client:
            hooks = {f"on_{name}": lambda _, name=name: events.append(name) for name in ("assigned", "revoked")}
            async with (await client.topic("events")).subscribe("s", group=True, **hooks):
                await trio.sleep(10)
                events.clear()
                await disturb(world, leader)
                await trio.sleep(40)
                events.append("end")

    simulate(seed, run)
    return events[: events.index("end")]


@pytest.mark.parametrize("phase_s", sampled(range(4), [0]))
def test_a_member_keeps_its_partitions_through_a_failover(phase_s):
    async def disturb(world, leader):
        await trio.sleep(phase_s)
        world.cut_off(leader)

    assert rebalances(phase_s, disturb) == []


@pytest.mark.verify
@pytest.mark.parametrize("outage_s", sampled(range(3, 10), [4]))
def test_an_outage_takes_a_members_partitions_at_most_once(outage_s):
    async def disturb(world, leader):
        for each in HOSTS:
            world.cut_off(each)
        await trio.sleep(outage_s)
        world.internet.heal()

    assert rebalances(0, disturb) in ([], ["revoked", "assigned"])
