"""Leaderships stay away from a node that cannot serve them well. All times are simulated."""

import pytest
import trio

from node.raft_groups.leadership_offers import HOLD_MS
from node.raft_groups.preferred_leader import BACKOFF_MAX_MS
from tests.integration.nodes import batch_of
from tests.integration.simulated_cluster import HOSTS, simulate
from tests.sampling import sampled


async def preferred_leader(world):
    await world.nodes[1].broker.admin.create("queue", "jobs", {}).wait()
    await trio.sleep(3)
    return world.leader("jobs")


def term(world, node_id):
    node = world.nodes[node_id]
    return node.replicas.group(node.metadata.catalogue.topic("jobs").groups[0]).term


@pytest.mark.verify
def test_a_node_that_keeps_failing_leads_again_only_once_it_is_stable():
    async def scenario(world):
        unstable, leaders = await preferred_leader(world), []
        for _ in range(4):
            world.cut_off(unstable)
            await trio.sleep(3)
            world.internet.heal()
            await trio.sleep(6)
            leaders.append(world.leader("jobs") == unstable)
        assert leaders == [True, False, False, False]
        await trio.sleep((3 * HOLD_MS + BACKOFF_MAX_MS) / 1_000)
        assert world.leader("jobs") == unstable

    simulate(0, scenario)


@pytest.mark.verify
@pytest.mark.parametrize("step", sampled([1, 2], [1]))
def test_every_node_serves_while_one_peer_link_is_broken(step):
    async def scenario(world):
        preferred = await preferred_leader(world)
        other = (preferred + step - 1) % 3 + 1
        world.internet.cut(HOSTS[preferred], HOSTS[other])
        world.internet.cut(HOSTS[other], HOSTS[preferred])
        await trio.sleep(6)
        before = term(world, other)
        for number in range(9):
            broker = world.nodes[number % 3 + 1].broker
            with trio.fail_after(1):
                await broker.publisher.publish("jobs", 0, batch_of(b"job"), "c").wait()
                await broker.admin.change("jobs", {"lease_ms": 1_000 + number}).wait()
            await trio.sleep(3)
        assert term(world, other) == before
        world.internet.heal()
        await trio.sleep((HOLD_MS + BACKOFF_MAX_MS) / 1_000 + 5)
        assert world.leader("jobs") == preferred

    simulate(0, scenario)


def test_a_preferred_leader_with_a_stale_catalogue_is_not_given_the_partition():
    async def scenario(world):
        behind = await preferred_leader(world)
        world.cut_off(behind)
        await trio.sleep(3)
        healthy = world.nodes[behind % 3 + 1]
        await healthy.broker.admin.change("jobs", {"lease_ms": 5_000}).wait()
        before = term(world, healthy.node_id)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(world.nodes[behind].metadata.replica.group, "_catching_up", True)
            world.internet.heal()
            await trio.sleep(15)
            assert term(world, healthy.node_id) == before
        await healthy.broker.admin.create("topic", "another", {}).wait()  # the catalogue resumes
        await trio.sleep(BACKOFF_MAX_MS / 1_000 + 1)
        assert world.leader("jobs") == behind

    simulate(0, scenario)
