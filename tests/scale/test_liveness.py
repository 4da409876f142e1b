"""Most links between shards are quiet, and every failure is still noticed."""

from functools import partial

import pytest
import trio
from pamqp.commands import Queue

from tests.scale.benchmark import survive_faults
from tests.scale.meters import counting, frames_in_window
from tests.scale.requests import DECLARE_QUEUE, SCRAPE, prepare_requests
from tests.scale.world import QUIET_S, simulate

NOTICE_S = 2.5


def unaware_of(world, lost):
    """Name the undisturbed shards that still take one of the `lost` to be up."""
    others = [each for each in world.shards_on(*world.counts) if each not in world.disturbed]
    return [each.name for each in others if any(each.node.peers.is_up(shard.node_id) for shard in lost)]


async def heal(world):
    world.pauses.resume_all()
    world.internet.heal()
    world.start(*world.counts)
    await world.until(lambda: len(world.nodes()) == sum(world.counts.values()))
    await trio.sleep(QUIET_S)
    await world.until(lambda: not any(node.metadata.unreachable_nodes() for node in world.nodes()))
    world.disturbed.clear()
    await world.settle()


@pytest.mark.verify
def test_a_shard_that_hangs_is_noticed_and_takes_no_other_with_it():
    async def scenario(world):
        heartbeats = await frames_in_window(world)
        assert heartbeats == 5 * (3 * 2 + 3 * 2 * 2)  # between the first shards, and within each host
        for shard in (world.shards[2][2], world.shards[2][0], world.shards[2][1], world.shards[3][1]):
            world.disturbed.add(shard)
            world.pauses.pause(shard.name)
            await trio.sleep(NOTICE_S)
            assert unaware_of(world, [shard]) == []
        assert world.false_alarms == []
        await heal(world)
        assert await frames_in_window(world) == heartbeats

    simulate(scenario, 3, 3)


def test_one_broken_quiet_link_is_noticed_by_both_sides_when_it_is_used():
    async def scenario(world):
        leader_id = world.nodes()[0].metadata.leader
        leader = world.shards[leader_id][0]
        shard = world.shards[leader_id % 3 + 1][1]
        await shard.node.metadata.read_barrier()
        await world.settle()
        assert shard.node.metadata.has_confirmed_changes()
        world.disturbed.add(shard)
        world.internet.cut(leader.name, shard.name)
        world.internet.cut(shard.name, leader.name)
        with trio.fail_after(NOTICE_S):
            await leader.node.metadata.change_settings({"moves": 3}, [])
            await world.until(lambda: not shard.node.metadata.has_confirmed_changes())
        assert not leader.node.peers.is_up(shard.node_id)

    simulate(scenario, 3, 2)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.verify) for seed in range(1, 40))])
def test_random_failures_are_noticed_by_all_and_lose_nothing(seed):
    async def scenario(world):
        random = world.random
        await world.publish("jobs", 6, rounds=1)
        for _ in range(3 if seed else 1):
            async with world.under_load("jobs", 6, publishers=random.randint(0, 1)):
                await trio.sleep(random.uniform(0, QUIET_S))
                shards = world.shards_on(random.choice(list(world.counts)))
                lost = random.sample(shards, random.randint(1, len(shards)))
                world.disturbed.update(lost)
                for shard in lost:
                    if random.random() < 0.5:
                        world.pauses.pause(shard.name)
                    else:
                        shard.crash(loses_power=random.random() < 0.7)
                await trio.sleep(NOTICE_S)
                assert unaware_of(world, lost) == []
                await world.publish("jobs", 6, rounds=1)
            await heal(world)
        await world.check_queues()

    simulate(scenario, 3 + seed % 2, 2 + seed % 3, seed=seed)


async def declare_queue_on_first_shards(world):
    """Declare a queue whose replicas are on the hosts' first shards, and return the command.

    Declaring it again takes 10 frames. With replicas on other shards it takes 22, because their quiet links wake
    up, or 2 if the request comes through a voter. So clusters can be compared only with the same placement.
    """
    first_shards = {shards[0].node_id for shards in world.shards.values()}
    amqp = await world.amqp(world.shards[3][0])
    for number in range(20):
        declare = Queue.Declare(queue=f"placed-{number}", durable=True)
        await amqp.call(declare)
        await world.settle()
        catalogue = world.shards[3][0].node.metadata.catalogue
        (group,) = catalogue.topic(declare.queue).groups
        if first_shards.issuperset(catalogue.assignment(group).nodes):
            return declare
    raise AssertionError("no queue was placed on the first shards")


async def count_frames(world):
    requests = await prepare_requests(world)
    del requests[SCRAPE]
    amqp = await world.amqp(world.shards[2][1])
    requests[DECLARE_QUEUE] = partial(amqp.call, await declare_queue_on_first_shards(world))
    await requests[DECLARE_QUEUE]()
    await (await world.amqp(world.shards[1][0])).call(Queue.Declare(queue="unrelated", durable=True))
    await world.settle()
    with counting(world) as idle:
        await trio.sleep(5)
    heartbeats = await frames_in_window(world)
    frames = {name: await frames_in_window(world, request) - heartbeats for name, request in requests.items()}
    return idle.between_hosts / len(world.counts), frames


@pytest.mark.verify
def test_frames_grow_with_neither_hosts_nor_shards():
    idle, small = simulate(count_frames, 3, 2)
    idle_with_shards, _ = simulate(count_frames, 3, 6)
    idle_with_hosts, large = simulate(count_frames, 9, 2)
    assert idle_with_shards == pytest.approx(idle, rel=0.05)
    assert idle_with_hosts / 8 == pytest.approx(idle / 2, rel=0.05)
    assert {name: frames for name, frames in large.items() if frames > 2 * small[name]} == {}


@pytest.mark.verify
def test_a_rolling_restart_and_the_loss_of_a_zone():
    figures = {}
    simulate(lambda world: survive_faults(world, figures.__setitem__), 6, 3)
    assert figures["Loss of a zone: seconds until every partition has a leader"] < 5
