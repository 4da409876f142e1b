"""A group member whose coordinator is slow to answer the first JOIN. All times are simulated."""

import trio

from replication.runtime.promise import spawn
from tests.integration.simulated_cluster import simulate


def with_slow_coordinator(scenario):
    async def run(world):
        async with world.client(1) as client:
            topic = await client.topic("events", partitions=4)
            await trio.sleep(3)
            groups = world.nodes[1].broker.groups
            join = groups.join

            async def join_slowly(*arguments):
                groups.join = join
                assignment = await join(*arguments).wait()
                await trio.sleep(3)
                return assignment

            groups.join = lambda *arguments: spawn(groups._tasks, "join", join_slowly(*arguments))
            with trio.fail_after(30):
                await scenario(topic)

    simulate(0, run)


async def receives_from_every_partition(topic, member):
    for partition in range(4):
        await topic.publish(b"event", partition=partition)
    assert {(await anext(member)).partition for _ in range(4)} == set(range(4))


def test_a_join_that_outlasts_the_session_is_repeated():
    async def scenario(topic):
        async with topic.subscribe("s", group=True, from_="beginning", session_s=1) as member:
            await receives_from_every_partition(topic, member)

    with_slow_coordinator(scenario)


def test_a_member_whose_block_never_began_keeps_no_partitions():
    async def scenario(topic):
        cancelled = topic.subscribe("s", group=True, from_="beginning")
        with trio.move_on_after(1):
            async with cancelled:
                raise AssertionError("the join takes longer")
        await trio.sleep(5)
        async with topic.subscribe("s", group=True, from_="beginning") as member:
            await trio.sleep(5)
            await receives_from_every_partition(topic, member)

    with_slow_coordinator(scenario)
