"""Deterministic network partition tests with a simulated cluster and the SDK."""

from __future__ import annotations

import pytest
import trio
import trio.abc

import plait
from node.rpc.queues import QueueCountsRpc
from plait.wire.errors import NotLeader, PlaitError
from replication.raft.settings import RaftSettings
from tests.integration.nodes import batch_of
from tests.integration.simulated_cluster import (
    World,
    simulate,
)
from tests.sampling import sampled
from tests.sim.run import Trace


async def _publish_through_a_cut(world: World) -> None:
    values = [b"%d" % number for number in range(300)]
    async with world.client() as client:
        topic = await client.topic("events", partitions=2)
        async with topic.producer(batch_bytes=300, linger_ms=2) as producer:
            for number, value in enumerate(values):
                await producer.send(value, partition=0)
                if number in (100, 200):
                    world.internet.heal()
                    world.cut_off(world.leader("events"))
                await trio.sleep(0.005)
        world.internet.heal()
        found = [message.value async for message in topic.read(partition=0, to_end=True)]
    assert found == values


@pytest.mark.parametrize("seed", sampled(range(4), [0]))
def test_isolated_leader_causes_no_loss_or_duplicates(seed: int) -> None:
    simulate(seed, _publish_through_a_cut)


@pytest.mark.verify
def test_equal_seeds_give_equal_runs() -> None:
    first, second = traces = Trace(), Trace()
    for trace in traces:
        simulate(7, _publish_through_a_cut, trace)
    assert first.digest() == second.digest()


async def _ask_a_stale_leader(world: World) -> None:
    async with world.client() as client:
        topic = await client.topic("events")
        queue = await client.queue("jobs")
        await topic.publish(b"before")
        await client.describe("events")
        old = world.leader("events")
        world.cut_off(old)
        broker = world.nodes[old].broker
        asked = [
            broker.reader.locate("events", 0, "end"),
            broker.reader.locate("events", 0, 0),
            broker.reader.fetch("events", 0, 1, 1000, 0),
            broker.reader.fetch("events", 0, 2, 1000, 0),
            broker.reader.fetch("events", 0, 1, 1000, 300),
            broker.admin.describe("events"),
            broker.admin.names(""),
            broker.offsets.committed("billing", "events"),
            broker.admin.subscriptions("events"),
            broker.publisher.publish("events", 0, batch_of(b"in vain"), "c"),
        ]
        fetched = await broker.reader.fetch("events", 0, 0, 1000, 0).wait()
        assert fetched.next_offset == 1, "what is committed is committed"
        await topic.publish(b"after")
        await queue.publish(b"job")
        for number, promise in enumerate(asked):
            with pytest.raises(PlaitError) as refused:
                await promise.wait()  # type: ignore[attr-defined]  # promises of different things
            assert refused.value.retriable, number
            assert refused.value.unknown == (number == len(asked) - 1), "only the publish may be done"
        new = world.leader("events")
        assert new != old
        with pytest.raises(NotLeader):
            await broker.reader.locate("events", 0, "end").wait()
        world.internet.heal()
        found = [message.value async for message in topic.read(to_end=True)]
        assert found in ([b"before", b"after"], [b"before", b"in vain", b"after"])


@pytest.mark.parametrize("seed", sampled(range(4), [0]))
def test_stale_leader_serves_no_linearizable_reads(seed: int) -> None:
    simulate(seed, _ask_a_stale_leader)


async def _consume_through_a_cut(world: World) -> None:
    async with world.client() as client:
        queue = await client.queue("jobs", lease_ms=60_000)
        await queue.publish_many([b"%d" % number for number in range(20)])
        seen: dict[bytes, int] = {}
        async with queue.consume(prefetch=5) as consumer:
            async for message in consumer:
                seen[message.value] = max(seen.get(message.value, 0), message.deliveries)
                if len(seen) == 10 and not world.internet.is_cut("one", "two"):
                    world.cut_off(world.leader("jobs"))
                try:
                    await message.ack()
                except plait.LeaseLost:
                    continue
                except plait.OutcomeUnknown:
                    continue
                if len(seen) >= 15:
                    break
        world.internet.heal()  # now the former leader's node can say that its consumer is gone
        began_s = trio.current_time()
        while (await queue.backlog()).records:
            async with queue.consume(prefetch=5) as consumer:
                message = await anext(consumer)
                seen[message.value] = message.deliveries
                await message.ack()
        assert len(seen) == 20
        assert trio.current_time() - began_s < 30, "nobody had to wait for the leases' deadlines"


@pytest.mark.parametrize("seed", sampled(range(4), [0]))
def test_leases_of_isolated_node_are_released_when_it_reconnects(seed: int) -> None:
    simulate(seed, _consume_through_a_cut)


@pytest.mark.parametrize("node_id", [1, 2, 3])
def test_no_node_waits_for_a_heartbeat_to_learn_its_own_change(node_id):
    async def scenario(world):
        metadata, beat_s = world.nodes[node_id].metadata, RaftSettings().beat_ms / 1_000
        await trio.sleep(5)
        for number in range(20):
            began_s = trio.current_time()
            await metadata.create("queue", f"jobs-{number}", {}, 1 << 20)
            assert trio.current_time() - began_s < beat_s / 2

    simulate(0, scenario)


def test_a_node_without_a_replica_remembers_the_leader_that_it_found():
    async def scenario(world):
        async with world.client() as client:
            await client.queue("jobs", replicas=1)
        await trio.sleep(5)
        leader = world.leader("jobs")
        other = world.nodes[leader % 3 + 1]
        (group,) = other.metadata.catalogue.topic("jobs").groups
        await other.rpc.call(group, QueueCountsRpc()).wait()
        assert other.rpc.leaders.node(group) == leader

    simulate(0, scenario)
