"""Hosts with several shards lose nothing when they fail, or gain and give up shards."""

from __future__ import annotations

import pytest
import trio

from tests.sim.hosts.world import DEAD_AFTER_MS, HostWorld
from tests.sim.run import run_sim

pytestmark = pytest.mark.slow

LONG = pytest.mark.verify


def simulate(seed, counts, scenario):
    async def main(random):
        async with trio.open_nursery() as nursery:
            world = HostWorld(random, nursery, counts)
            world.start(*world.counts)
            await world.until(lambda: len(world.nodes()) == sum(counts))
            await scenario(world)
            await world.until(world.is_settled)
            await world.check_queues()
            nursery.cancel_scope.cancel()

    run_sim(seed, main)


@pytest.mark.parametrize(("shards", "lost"), [(2, 1), *(pytest.param(8, host, marks=LONG) for host in (1, 2, 3))])
def test_every_partition_serves_through_the_loss_of_a_host(shards, lost):
    async def scenario(world):
        await world.publish("before", 3 * shards, rounds=2)
        async with trio.open_nursery() as load:
            load.start_soon(world.publish, "before", 3 * shards)
            await trio.sleep(world.random.uniform(0.5, 1))
            world.crash(lost, loses_power=True)
            await world.publish("before", 3 * shards, rounds=1)
            await world.publish("while-down", 3 * shards, rounds=1)
            await trio.sleep(DEAD_AFTER_MS / 1_000)
            world.start(lost)
            await world.until(world.is_settled)
            other = lost % 3 + 1  # what was created without the first must survive the loss of another
            world.crash(other, loses_power=True)
            await world.publish("while-down", 3 * shards, rounds=1)
            world.start(other)
            load.cancel_scope.cancel()

    simulate(lost, [shards] * 3, scenario)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=LONG) for seed in range(1, 40))])
def test_hosts_change_their_shards_under_load_and_crashes(seed):
    async def scenario(world):
        random = world.random
        await world.publish("jobs", 12, rounds=2)
        async with trio.open_nursery() as load:
            load.start_soon(world.publish, "jobs", 12)
            for _ in range(5):
                host = random.choice(list(world.counts))
                if random.random() < 0.6:
                    world.crash(host, loses_power=random.random() < 0.5)
                    world.counts[host] = random.randint(1, 3)
                else:
                    random.choice(list(world.shards[host].values())).crash()
                await trio.sleep(random.choice((0.1, 0.5, 4)))
                world.start(host)
                await trio.sleep(random.uniform(0.2, 2))
            load.cancel_scope.cancel()

    simulate(seed, [2] * (1, 3, 2, 4)[seed % 4], scenario)


def test_a_host_with_most_of_the_shards_has_one_vote_on_the_time():
    async def scenario(world):
        await world.publish("jobs", 4, rounds=1)
        world.clocks[1].step_wall(10 * 86_400_000)
        await trio.sleep(7)
        assert max(abs(node.clock.wall_ms() - world.clocks[2].wall_ms()) for node in world.nodes()) < 1_000

    simulate(0, [4, 1, 1], scenario)
