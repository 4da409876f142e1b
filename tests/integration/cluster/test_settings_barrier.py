"""Confirmed settings still apply under a new leader whose catalogue is lagging."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio

from node.broker import Broker
from node.partition.actor import Partition
from node.partition.consuming.queue_lifecycle import RECONNECT_GRACE_MS
from node.raft_groups.preferred_leader import LeaderBalancer
from node.raft_groups.registry import GroupRegistry
from node.rpc.partition import IdempotentCommandRpc
from node.state.machine import PartitionState
from plait.wire.errors import NotLeader
from replication.machine.interface import run_steps
from replication.runtime.promise import Promise
from tests.integration.clusters import until
from tests.integration.nodes import batch_of
from tests.integration.simulated_cluster import HOSTS, World, simulate
from tests.partition_commands import Command

WHILE_S = 5
"""Enough simulated time for a leader to finish its pending work."""


def replica(world: World, node_id: int, name: str) -> Partition:
    return next(each for each in world.nodes[node_id].replicas.all_partitions() if each.topic.name == name)


@asynccontextmanager
async def led_from_behind(
    world: World, name: str, change: Callable[[Broker], Promise[Any]]
) -> AsyncIterator[Partition]:
    """Freeze one node's catalogue, apply a change, then make that node the leader."""
    await world.nodes[1].broker.admin.describe(name).wait()  # waits for the first leader
    leader = world.leader(name)
    behind = next(each for each in HOSTS if each != leader and not world.nodes[each].metadata.replica.ready)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(world.nodes[behind].metadata.replica.group, "_catching_up", True)
        await change(world.nodes[leader].broker).wait()
        await trio.sleep(0.1)  # the partition follows
        patch.setattr(LeaderBalancer, "_chosen", lambda *_: 0)  # leaders stay where they are
        successor = replica(world, behind, name)
        await replica(world, leader, name).group.transfer(successor.group.replica).wait()
        await until(lambda: successor.group.ready)
        yield successor
    world.nodes[behind].metadata.replica.group._post_tick()  # as a real catch-up does when it ends


async def _pause(world: World) -> None:
    async with world.client() as client:
        queue = await client.queue("jobs", lease_ms=2_000)
        await queue.publish(b"one")
        async with queue.consume(auto_extend=False) as consumer:
            await anext(consumer)
            async with led_from_behind(
                world, "jobs", lambda broker: broker.admin.change("jobs", {"paused": True})
            ):
                with trio.move_on_after(WHILE_S) as nothing:
                    await anext(consumer)
                assert nothing.cancelled_caught, "its lease is over, and the queue is paused"
            await queue.resume()
            assert (await anext(consumer)).deliveries == 2


def test_a_paused_queue_stays_paused() -> None:
    simulate(0, _pause)


async def _catch_up(world: World) -> None:
    async with world.client() as client:
        await client.queue("jobs")
        async with led_from_behind(
            world, "jobs", lambda broker: broker.admin.change("jobs", {"lease_ms": 5_000})
        ) as successor:
            term = successor.group.term
            assert isinstance(successor.failure, NotLeader)
        await client.topic("another")  # the catalogue resumes
        await until(lambda: successor.failure is None)
        assert (successor.group.term, successor.topic.settings.lease_ms) == (term, 5_000)


def test_leader_serves_once_its_catalogue_catches_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LeaderBalancer, "_chosen", lambda *_: 0)  # also after the catalogue resumes
    simulate(0, _catch_up)


async def _keep_longer(world: World) -> None:
    async with world.client() as client:
        topic = await client.topic("events", retention_ms=2_000)
        await topic.publish(b"one")
        async with led_from_behind(
            world, "events", lambda broker: broker.admin.change("events", {"retention_ms": 3_600_000})
        ) as successor:
            await trio.sleep(WHILE_S)
            assert successor.state.start_offset == 0
            assert not successor.group.ready, "it does not keep the partition waiting"
        await client.topic("another")  # the catalogue resumes
        assert [message.value async for message in topic.read(to_end=True)] == [b"one"]
        restored = run_steps(PartitionState.restored(successor.state.snapshot()))
        assert restored.barrier_version == successor.state.barrier_version > 0


def test_raised_retention_is_honoured_by_a_lagging_leader() -> None:
    simulate(0, _keep_longer)


async def _change_while_opening(world: World) -> None:
    gates = [trio.Event(), trio.Event(), trio.Event()]
    open_group = GroupRegistry.open

    async def slowly(
        groups: GroupRegistry, group: int, number: int, machine: Partition, *more: Any, eager: bool
    ) -> None:
        await gates[machine.number].wait()
        await open_group(groups, group, number, machine, *more, eager=eager)

    broker = world.nodes[1].broker
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(GroupRegistry, "open", slowly)
        broker.admin.create("topic", "events", {"partitions": 3, "retention_ms": 2_000})
        await trio.sleep(WHILE_S)
        await world.nodes[1].metadata.change("events", {"retention_ms": 3_600_000}, broker.limits.max_record_bytes)
        await trio.sleep(WHILE_S)
        gates[0].set()
        gates[1].set()
        await broker.publisher.publish("events", 1, batch_of(b"one"), "client").wait()
        await trio.sleep(3 * WHILE_S)
        assert (await broker.reader.locate("events", 1, "start").wait()).offset == 0


def test_replica_opens_with_settings_changed_during_startup() -> None:
    simulate(0, _change_while_opening)


async def _grow_unheard(world: World) -> None:
    async with world.client() as client:
        await client.queue("jobs", dead_letter="dead", expires_ms=20_000)
        await trio.sleep(WHILE_S)
        leader = world.leader("jobs")
        behind = next(each for each in HOSTS if each != leader and not world.nodes[each].metadata.replica.ready)
        node = world.nodes[leader]
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(world.nodes[behind].metadata.replica.group, "_catching_up", True)
            patch.setattr(LeaderBalancer, "_chosen", lambda *_: 0)
            await (
                replica(world, leader, "jobs").group.transfer(replica(world, behind, "jobs").group.replica).wait()
            )
            grown = await node.metadata.resize("jobs", 2, 0)
            await node.broker.publisher.publish("jobs", 1, batch_of(b"one"), "client").wait()
            await node.rpc.call(grown.groups[1], IdempotentCommandRpc([Command.DEAD_LETTER, "", 1, 1])).wait()
            await trio.sleep(RECONNECT_GRACE_MS / 1_000 + WHILE_S)
            assert node.metadata.catalogue.topic("jobs") is not None, "its dead letter has nowhere to go yet"
        world.nodes[behind].metadata.replica.group._post_tick()  # as a real catch-up does when it ends
        dead = await client.queue("dead")
        await until(lambda: node.metadata.catalogue.topic("jobs") is None)
        assert [message.value for message in await dead.peek()] == [b"one"]


@pytest.mark.verify
def test_queue_expiry_waits_for_dead_letters_of_partitions_unknown_to_the_leader() -> None:
    simulate(0, _grow_unheard)


async def _unsubscribe(world: World) -> None:
    async with world.client() as client:
        await client.topic("events")
        await world.nodes[1].broker.subscriptions.subscribe("events", "audit", {"start": "beginning"}).wait()
        await trio.sleep(WHILE_S)
        async with led_from_behind(
            world, "events", lambda broker: broker.subscriptions.unsubscribe("events", "audit", True)
        ) as successor:
            await trio.sleep(WHILE_S)
            assert not successor.state.topic_subscriptions


def test_deleted_subscription_is_not_recreated() -> None:
    simulate(0, _unsubscribe)


async def _end_unheard(world: World) -> None:
    async with world.client() as client:
        await client.queue("other")  # the cluster is up
        behind = next(each for each in world.nodes.values() if not each.metadata.replica.ready)
        node = next(each for each in world.nodes.values() if each.metadata.replica.ready)
        await behind.broker.admin.create(
            "queue", "jobs", {"exclusive": behind.broker.exclusives.begin("owner")}
        ).wait()
        await trio.sleep(WHILE_S)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(LeaderBalancer, "_chosen", lambda *_: 0)
            leader = replica(world, world.leader("jobs"), "jobs")
            if world.leader("jobs") == behind.node_id:
                await leader.group.transfer(replica(world, node.node_id, "jobs").group.replica).wait()
            patch.setattr(behind.metadata.replica.group, "_catching_up", True)
            await node.broker.admin.change("jobs", {"dead_letter": "dead"}).wait()
            await node.broker.publisher.publish("jobs", 0, batch_of(b"one"), "client").wait()
            await node.rpc.call(
                leader.topic.groups[0], IdempotentCommandRpc([Command.DEAD_LETTER, "", 1, 1])
            ).wait()
            behind.broker.exclusives.end("owner")
            await trio.sleep(WHILE_S)
            assert node.metadata.catalogue.topic("jobs") is not None, "its dead letter has nowhere to go yet"
        dead = await client.queue("dead")
        await until(lambda: node.metadata.catalogue.topic("jobs") is None)
        assert [message.value for message in await dead.peek()] == [b"one"]


@pytest.mark.verify
def test_exclusive_queue_deletion_waits_for_dead_letters_when_the_owner_node_lags() -> None:
    simulate(0, _end_unheard)
