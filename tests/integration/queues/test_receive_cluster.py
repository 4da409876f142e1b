"""Pull receive in a cluster: retries, failover, and settling through other nodes."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from functools import partial

import anyio
import pytest

import plait
import plait.blocking
from node.broker import ReceiveOptions
from tests.integration.brokers import NODES, Brokers
from tests.integration.simulated_cluster import CLIENT, HOSTS, simulate
from tests.sampling import sampled


def leased(result):
    return sorted(
        (partition, each.lease_id, offset)
        for partition, runs in result.runs.items()
        for each in runs
        for offset in range(each.run.first_offset, each.run.last_offset + 1)
    )


@pytest.mark.parametrize("partitions", sampled([1, 3], [1]))
def test_retry_through_another_node_and_leader_gets_the_same_leases(partitions):
    async def scenario(world):
        def receive(node, attempt, request_id="request"):
            options = ReceiveOptions(request_id, attempt, 5, 600_000, 0, "test")
            return world.nodes[node].broker.receiver.receive("jobs", "", options).wait()

        async with world.client() as client:
            queue = await client.queue("jobs", partitions=partitions, replicas=3)
            for number in range(12):
                await queue.publish(b"job", key=b"%d" % number)
        await anyio.sleep(1)
        leader = world.leader("jobs")
        one, other = (node for node in HOSTS if node != leader)
        first = leased(await receive(one, 0))
        assert len(first) == 5
        assert leased(await receive(one, 0)) == first
        world.cut_off(leader)
        await anyio.sleep(20)
        assert leased(await receive(other, 1)) == first
        with pytest.raises(plait.BadRequest, match="replaced by a retry"):
            await receive(one, 0)
        assert not set(leased(await receive(one, 0, "another"))) & set(first)

    simulate(1, scenario)


@pytest.mark.verify
@pytest.mark.parametrize("partitions", [1, 2])
def test_leader_change_does_not_prolong_the_wait(partitions):
    async def scenario(world):
        async with world.client() as client:
            await client.queue("jobs", partitions=partitions, replicas=3)
        await anyio.sleep(1)
        leader = world.leader("jobs")
        receiver = next(node for number, node in world.nodes.items() if number != leader).broker.receiver
        with anyio.fail_after(31):
            polling = receiver.receive("jobs", "", ReceiveOptions("request", 0, 1, 0, 30_000, "test"))
            await anyio.sleep(10)
            world.cut_off(leader)
            assert (await polling.wait()).runs == {}

    simulate(1, scenario)


async def work_through_faults(partitions, world):
    """Leases outlast the test, so a message that is leased twice or stranded in a lost response shows."""
    jobs, received = [b"%d" % number for number in range(60)], Counter()

    async def work():
        async with world.client() as client, world.client() as settler:
            queue, same = await client.queue("jobs"), await settler.queue("jobs")
            while True:
                messages = await queue.receive(max_messages=3, wait_s=200, lease_s=3_600)
                assert len(messages) <= 3
                for message in messages:
                    received[message.value] += 1
                    await same.ack(message.receipt)

    async def disturb():
        while True:
            await anyio.sleep(world.random.uniform(0, 0.5))
            if world.random.random() < 0.2:
                with suppress(ValueError):  # the queue may be between two leaders
                    world.cut_off(world.leader("jobs"))
                await anyio.sleep(4)
                world.internet.heal()
            else:
                world.internet.reset(world.random.choice([CLIENT, *HOSTS.values()]))

    async with world.client() as client, anyio.create_task_group() as tasks:
        queue = await client.queue("jobs", partitions=partitions, replicas=3)
        for task in (work, work, work, disturb):
            tasks.start_soon(task)
        for job in jobs:
            await queue.publish(job, key=job)
            await anyio.sleep(world.random.uniform(0, 0.1))
        with anyio.fail_after(120):
            while (await queue.backlog()).records:  # noqa: ASYNC110
                await anyio.sleep(1)
        tasks.cancel_scope.cancel()
    assert received == Counter(jobs)


@pytest.mark.verify
@pytest.mark.parametrize("partitions", sampled([1, 3], [3]))
@pytest.mark.parametrize("seed", [0, *(pytest.param(each, marks=pytest.mark.verify) for each in range(1, 12))])
def test_each_message_is_received_once_despite_lost_connections_and_leaders(seed, partitions):
    simulate(seed, partial(work_through_faults, partitions))


def test_blocking_client_receives_and_settles(plait_broker):
    with plait.blocking.connect(plait_broker.address, namespace=plait_broker.namespace) as client:
        queue = client.queue("jobs")
        queue.publish_many([b"one", b"two", b"three"])
        one, two, three = queue.receive()
        one.ack()
        queue.nack(two.receipt)
        with client.transaction("worker") as transaction:
            transaction.ack(three)
        assert [(each.value, each.deliveries) for each in queue.receive()] == [(b"two", 2)]


@pytest.mark.verify
async def test_receipts_survive_a_leader_kill_and_restart(tmp_path):
    brokers = Brokers(tmp_path)
    try:
        await brokers.start(*NODES)
        async with plait.connect(brokers.addresses) as client:
            queue = await client.queue("orders", leases="soft", replicas=3)
            await queue.publish_many([b"one", b"two"])
        leader = await brokers.leader()
        async with plait.connect(brokers.native[leader]) as client:
            one, two = await (await client.queue("orders")).receive(lease_s=600)
        brokers.kill(leader)
        async with plait.connect(brokers.native[next(node for node in NODES if node != leader)]) as client:
            await (await client.queue("orders")).ack(one.receipt)
        await brokers.start(leader)
        async with plait.connect(brokers.native[leader]) as client:
            queue = await client.queue("orders")
            assert await queue.receive(wait_s=1) == []
            await queue.ack(two.receipt)
            assert (await queue.backlog()).records == 0
    finally:
        brokers.kill_all()
