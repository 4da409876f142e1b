"""Comparisons on two nodes and on one. All times are simulated."""

import pytest
import trio

from tests.integration.comparison.test_repair import VALUES, drain, fill, kept_states, lose_messages, segments
from tests.integration.comparison.world import counts, findings, simulate, until


@pytest.mark.verify
@pytest.mark.parametrize("leader_is_faulty", [True, False])
def test_two_nodes_rebuild_nothing_until_an_administrator_chooses_either_replica(leader_is_faulty):
    async def scenario(world):
        async with world.client(1) as client:
            await fill(client)
            leader = world.leader("jobs")
            faulty = leader if leader_is_faulty else 3 - leader
            healthy = 3 - faulty
            lose_messages(world, faulty, 5)
            before = world.states("jobs")

            comparison = await client.compare_replicas()
            await trio.sleep(60)

            assert findings(comparison) == [("jobs/0", "no majority", [])]
            assert world.states("jobs") == before
            assert kept_states(world, healthy) == [before[healthy]]

            comparison = await client.compare_replicas(keep={"jobs/0": healthy})

            assert findings(comparison) == [("jobs/0", "repaired", [faulty])]
            assert await drain(client) == VALUES

    simulate(scenario, size=2)


def test_two_nodes_confirm_only_what_both_have():
    async def scenario(world):
        async with world.client(1) as client:
            queue = await fill(client)
            await world.lead("jobs", 1)
            partitions = [group for group in world.nodes[1].groups.opened.values() if group.group]
            assert [len(group.membership.voters) for group in partitions] == [2, 2]
            await world.kill(2)
            with trio.move_on_after(10) as waiting:
                await queue.publish(b"on one disk")
            assert waiting.cancelled_caught
            await world.start(2)

    simulate(scenario, size=2)


def test_two_nodes_keep_the_catalogue_of_the_learner():
    async def scenario(world):
        async with world.client(1) as client:
            await fill(client)
            leader = world.leader("catalogue")
            world.nodes[leader].metadata.catalogue.comparisons.found += 5

            assert findings(await client.compare_replicas()) == [("catalogue", "no majority", [])]
            comparison = await client.compare_replicas(keep={"catalogue": 3 - leader})

            assert findings(comparison) == [("catalogue", "repaired", [leader])]
            await until(lambda: len(world.group(1, "catalogue").membership.voters) == 1)
            assert await drain(client) == VALUES

    simulate(scenario, size=2)


@pytest.mark.parametrize(
    ("fault", "reason"), [("fenced", "out of service: a test"), ("unreadable", "its state cannot be hashed")]
)
def test_single_node_objects_to_a_replica_that_it_cannot_read(fault, reason):
    def unreadable():
        yield 1 / 0

    async def scenario(world):
        async with world.client(1) as client:
            await fill(client)
            if fault == "fenced":
                world.group(1, "jobs").fence("a test")
            else:
                world.partition(1, "jobs").snapshot = unreadable

            comparison = await client.compare_replicas()

        assert counts(comparison) == {"unreplicated": 2, "unknown": 1}
        assert reason in comparison["last"]["unknown_groups"][0]["reason"]

    simulate(scenario, size=1)


def test_replicas_whose_messages_are_damaged_are_not_equal():
    async def scenario(world):
        async with world.client(1) as client:
            await fill(client)
            for node_id, node in world.nodes.items():
                await world.flush(node_id, "jobs")
                disk = world.disks[node_id]
                for name in segments(world, node_id):
                    if (position := disk.content(name).find(b"message 7")) >= 0:
                        disk.flip(name, position)
                await node.store.scrub(world.group_id("jobs"))

            comparison = await client.compare_replicas()

        assert counts(comparison) == {"equal": 2, "unknown": 1}

    simulate(scenario, size=2)
