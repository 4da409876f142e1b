"""Exclusive queues wait for no sync, and an ack shares one with the next lease. Time is simulated."""

from random import Random

import pytest
import trio

import plait
from cluster.catalogue.machine import COORDINATORS
from node.node import Node
from replication.storage.wal import DEFERRED_BYTES_MAX
from tests.integration.simulated_cluster import simulate
from tests.integration.simulated_node import Machine
from tests.sampling import sampled_grid
from tests.sim.crash import Survival
from tests.sim.run import run_sim

MESSAGES = 20


def syncs(node: Node) -> int:
    return node.store.metrics(0).wal_syncs


async def syncs_of_round_trips(node, queue) -> int:
    async with queue.consume() as consumer:
        await trio.sleep(5)
        before = syncs(node)
        for number in range(MESSAGES):
            await queue.publish(str(number))
            message = await anext(consumer)
            assert message.text == str(number)
            await message.ack()
            await trio.sleep(0.05)  # a busy group's spare follower syncs several messages at once
        return syncs(node) - before


@pytest.mark.parametrize(
    ("settings", "is_synced"),
    [({"replicas": 1}, False), ({"replicas": 3}, True), ({"replicas": 1, "dead_letter": "dead"}, True)],
)
def test_exclusive_queue_syncs_only_if_its_messages_can_outlive_the_node(settings, is_synced):
    async def scenario(world):
        async with world.client(2) as client:
            await client.queue("dead")
            queue = await client.queue("replies", exclusive=True, **settings)
            count = await syncs_of_round_trips(world.nodes[2], queue)
            assert count in (range(MESSAGES, 10 * MESSAGES) if is_synced else range(3))

    simulate(0, scenario)


@pytest.mark.verify
def test_temporary_queues_write_to_no_other_group_and_move_no_leader():
    async def scenario(world):
        def last_indexes():
            return {group: log.last_index for group in range(1, COORDINATORS + 2) if (log := store.log(group))}

        store = world.nodes[1].store
        async with world.client(1) as client:
            await client.queue("jobs")
            await trio.sleep(30)
            before = last_indexes()
            for queue in [await client.queue(f"replies-{n}", exclusive=True, replicas=1) for n in range(10)]:
                await queue.delete()
                await trio.sleep(1)
            assert last_indexes() == before

    simulate(0, scenario)


@pytest.mark.parametrize("change", ["dead letters", "replicas"])
def test_exclusive_queue_begins_to_sync_after_a_change(change):
    async def scenario(world):
        async with world.client(2) as client:
            await client.queue("dead")
            queue = await client.queue("replies", exclusive=True, replicas=1)
            await queue.publish("before")
            await (
                client.resize("replies", replicas=3) if change == "replicas" else queue.change(dead_letter="dead")
            )
            await trio.sleep(30)
            (message,) = await queue.receive()
            assert message.text == "before"
            await message.ack()
            assert await syncs_of_round_trips(world.nodes[2], queue) >= MESSAGES

    simulate(0, scenario)


def test_exclusive_queue_waits_for_a_hung_disk_once_it_has_deferred_enough():
    async def scenario(random):
        machine = Machine(random)
        async with machine.running() as client:
            queue, stored = await client.queue("replies", exclusive=True), 0
            await queue.publish(b"gets a producer id")
            machine.disk.hung = True
            with trio.move_on_after(2):
                while True:
                    await queue.publish(bytes(1_000))
                    stored += 1_000
            machine.disk.hung = False
            assert 0 < stored <= 2 * DEFERRED_BYTES_MAX

    run_sim(0, scenario)


@sampled_grid(published=[0, 3, 100], survival=[Survival.NOTHING, Survival.PREFIX])
def test_power_cut_deletes_an_exclusive_queue_and_harms_no_other(published, survival):
    async def scenario(random):
        machine = Machine(random)
        async with machine.running() as client:
            jobs, replies = await client.queue("jobs"), await client.queue("replies", exclusive=True)
            await jobs.publish("job")
            for _ in range(published):
                await replies.publish(bytes(1_000))
            after_the_cut = machine.disk.copy(Random(0)).crash(survival, random)
        machine.disk = after_the_cut
        async with machine.running() as client:
            await trio.sleep(5)
            with pytest.raises(plait.NotFound):
                await client.queue("replies", create=False)
            assert [each.text for each in await (await client.queue("jobs")).receive()] == ["job"]
            assert not machine.node.store.statistics().damaged_groups

    run_sim(0, scenario)


def test_worker_needs_one_sync_for_an_ack_and_the_next_message():
    async def scenario(random):
        machine, worker, seen = Machine(random), plait.Worker(), []

        @worker.queue("jobs", concurrency=1)
        async def handle(body: str):
            seen.append(syncs(machine.node))
            if len(seen) == MESSAGES:
                worker.stop()

        async with machine.running() as client:
            await (await client.queue("jobs")).publish_many(["job"] * MESSAGES)
            await worker.serve(client)
        assert seen[-1] - seen[0] == MESSAGES - 1

    run_sim(0, scenario)
