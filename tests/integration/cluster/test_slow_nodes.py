"""Slow nodes keep their leaders, dead leaders are replaced, and pipelined batches follow the leader in order."""

from __future__ import annotations

import pytest
import trio

from node.broker import FlowControl
from replication.group.driver import Group
from replication.raft.messages import Append
from replication.runtime.promise import resolved
from tests.integration.clusters import until
from tests.integration.nodes import batch_of
from tests.integration.simulated_cluster import HOSTS, World, simulate
from tests.sim.pauses import Gate

FLOW = FlowControl(lambda error, promise: None, unacknowledged=False)


async def _busy_partition(world: World) -> tuple[int, dict[int, Group]]:
    """Return the leader's node and the replicas of a partition that gets publishes, so it does not quiesce."""
    async with world.client() as client:
        await (await client.topic("events")).publish(b"first")
    await trio.sleep(3)  # the preferred leader takes over
    leader = world.leader("events")
    node = world.nodes[leader]
    group = node.metadata.catalogue.topic("events").groups[0]

    async def publish() -> None:
        while True:
            node.broker.publisher.publish("events", 0, batch_of(b"load"), "load")
            await trio.sleep(0.2)

    node.broker.tasks.spawn("load", publish)
    await trio.sleep(0.5)
    return leader, {node_id: each.replicas.group(group) for node_id, each in world.nodes.items()}


@pytest.mark.verify
def test_leader_outlasts_stalls_that_are_shorter_than_node_silence() -> None:
    async def scenario(world: World) -> None:
        gate = Gate()
        gate.install()
        leader, replicas = await _busy_partition(world)
        term = replicas[leader].term
        for _ in range(5):
            for stalled in (set(HOSTS) - {leader}, {leader}):
                for node_id in stalled:
                    gate.pause(HOSTS[node_id])
                await trio.sleep(0.85)
                gate.resume_all()
                await trio.sleep(0.33)
        assert {(each.term, each.leader_node) for each in replicas.values()} == {(term, leader)}

    simulate(1, scenario)


@pytest.mark.parametrize("pause_s", [2, 30])
def test_leader_outlasts_a_pause_of_all_nodes(pause_s: float) -> None:
    async def scenario(world: World) -> None:
        gate = Gate()
        gate.install()
        leader, replicas = await _busy_partition(world)
        term = replicas[leader].term
        for host in HOSTS.values():
            gate.pause(host)
        await trio.sleep(pause_s)
        for node_id in sorted(HOSTS, key=lambda each: each == leader):  # the followers' timers fire first
            gate.resume(HOSTS[node_id])
            await trio.sleep(0.02)
        await trio.sleep(3)
        assert {(each.term, each.leader_node) for each in replicas.values()} == {(term, leader)}

    simulate(1, scenario)


@pytest.mark.parametrize("fault", ["cut off", "fenced"])
def test_dead_leader_is_not_taken_for_a_slow_one(fault: str) -> None:
    async def scenario(world: World) -> None:
        leader, replicas = await _busy_partition(world)
        old = replicas.pop(leader)
        if fault == "fenced":
            old.fence("by the test")
        else:
            world.cut_off(leader)
        with trio.fail_after(2):  # simulated seconds
            await until(lambda: not old.ready and any(each.ready for each in replicas.values()))

    simulate(1, scenario)


@pytest.mark.verify
def test_pipelined_batches_wait_in_order_for_the_next_leader() -> None:
    async def scenario(world: World) -> None:
        async with world.client() as client:
            topic = await client.topic("events")
            await topic.publish(b"first")
            entry = world.leader("events")
            publisher, promises = world.nodes[entry].broker.publisher, []
            world.cut_off(entry)
            await trio.sleep(3)  # it steps down, so no batch is proposed
            values = [b"%d" % number for number in range(20)]
            for value in values:  # for longer than one search for a leader
                promises.append(publisher.publish("events", 0, batch_of(value), "producer", flow=FLOW))
                await trio.sleep(0.4)
            world.internet.heal()
            assert [(await each.wait()).base_offset for each in promises] == list(range(1, 21))
            assert [message.value async for message in topic.read(to_end=True)] == [b"first", *values]

    simulate(1, scenario)


@pytest.mark.parametrize(("size_bytes", "is_patient"), [(2_000, True), (1_000, False)])
def test_nodes_outlast_a_stall_only_after_a_large_record(monkeypatch, size_bytes, is_patient):
    monkeypatch.setattr("replication.peers.channels.LARGE_INPUT_BYTES", 1_000)

    async def scenario(world: World) -> None:
        gate = Gate()
        gate.install()
        leader, replicas = await _busy_partition(world)
        term, follower = replicas[leader].term, world.nodes[leader % 3 + 1]
        follower.peers.serve("large", lambda *_: resolved(([], ())))
        await world.nodes[leader].peers.call(follower.node_id, "large", [], [bytes(size_bytes)], 5_000).wait()
        gate.pause(HOSTS[follower.node_id])
        seen_up = []
        for _ in range(2):
            await trio.sleep(3)
            seen_up.append(world.nodes[leader].peers.is_up(follower.node_id))
        gate.resume_all()
        assert (seen_up, replicas[leader].term) == ([is_patient, False], term)

    simulate(1, scenario)


def test_a_large_entry_is_not_resent_to_followers_with_slow_disks(monkeypatch):
    monkeypatch.setattr("replication.raft.leader.RESEND_BYTES", 1_000)

    async def scenario(world: World) -> None:
        await world.nodes[1].broker.admin.create("topic", "events", {}).wait()
        await trio.sleep(3)
        leader = world.nodes[world.leader("events")]
        sent, send = [], leader.peers.send
        monkeypatch.setattr(leader.peers, "send", lambda *each: (sent.append(each[-1]), send(*each))[1])
        for disk in world.disks.values():
            disk.hung = True
        stored = leader.broker.publisher.publish("events", 0, batch_of(bytes(10_000)), "c")
        await trio.sleep(2)
        for disk in world.disks.values():
            disk.hung = False
        await stored.wait()
        assert sum(isinstance(each, Append) and bool(each.entries) for each in sent) == 2

    simulate(1, scenario)
