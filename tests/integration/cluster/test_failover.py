"""A simulated cluster loses a node with many idle Raft groups, or a disk hangs. All times are simulated."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import pytest
import trio

from node.metadata import copier
from node.node import Node
from plait.client.client import Client
from tests.integration.simulated_cluster import HOSTS, World, simulate
from tests.sampling import sampled

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _short_recovery(monkeypatch):
    """A host whose disk hung is also set aside as slow, which test_slow_hosts.py covers."""
    monkeypatch.setattr("node.slow_hosts.judgement.WELL_MS", 5_000)


async def _until(condition: Callable[[], object], limit_s: float) -> None:
    with trio.fail_after(limit_s):
        while not condition():  # noqa: ASYNC110 - simulated time costs nothing
            await trio.sleep(0.02)


def _led(node: Node) -> dict[int, int]:
    """Return the term of each group that the node leads."""
    return {number: group.term for number, group in node.groups.opened.items() if group.ready}


def _awake(node: Node) -> set[int]:
    return {number for number, group in node.groups.opened.items() if group.ready and not group.quiesced}


def _is_settled(world: World) -> bool:
    """Return whether every group is idle and every partition is led by its preferred node."""
    return all(
        group.quiesced
        and (not number or group.leader_node == node.metadata.catalogue.assignment(number).preferred)
        for node in world.nodes.values()
        for number, group in node.groups.opened.items()
    )


async def _lose_a_node(world: World, partitions: int) -> None:
    """Cut off node 3 while the other disks are slow, so that its groups queue for their elections."""
    async with world.client(1) as client:
        queue = await client.queue("idle", partitions=partitions)
        await _until(lambda: _is_settled(world), 60)
        survivors = [world.nodes[1], world.nodes[2]]
        before, orphans = [_led(node) for node in survivors], _led(world.nodes[3])
        groups = survivors[0].metadata.catalogue.topic("idle").groups
        for node in survivors:
            world.disks[node.node_id].latency_ns = lambda operation: 100_000_000
        world.cut_off(3)

        def leaderless() -> set[int]:
            assert not any(_awake(node) & led.keys() for node, led in zip(survivors, before, strict=True))
            return {
                group
                for group in orphans
                if not any(node.groups.opened[group].term > orphans[group] for node in survivors)
            }

        await _until(lambda: len(leaderless()) < len(orphans), 3)
        await trio.sleep(0.75)
        last = max(
            leaderless(), key=lambda group: min(node.groups.opened[group].core.election_ns for node in survivors)
        )
        assert last in groups, "the catalogue and the coordinators are elected first"
        with trio.fail_after(3):
            await queue.publish(b"waiting", partition=groups.index(last))
        await _until(lambda: not leaderless(), 20)
        await _until(lambda: sum(len(_led(node)) for node in survivors) == len(survivors[0].groups.opened), 20)
        for node in survivors:
            world.disks[node.node_id].latency_ns = lambda operation: 0
        world.internet.heal()
        await _until(lambda: _is_settled(world), 60)
        for node, led in zip(survivors, before, strict=True):
            assert led.items() <= _led(node).items(), "a healthy leader was deposed"


@pytest.mark.verify
@pytest.mark.parametrize("seed", range(3))
def test_losing_a_node_wakes_and_deposes_no_other_leader(seed: int) -> None:
    simulate(seed, lambda world: _lose_a_node(world, 450))


async def _hang_a_disk(world: World) -> None:
    async with world.client() as admin:
        await admin.topic("events", partitions=6)
    await _until(lambda: _is_settled(world), 60)
    hung = next(node for node in world.nodes.values() if 0 in _led(node))
    others = [node for node in world.nodes.values() if node is not hung]
    assert not hung.store._wal.may_block_loop  # a real disk would stop the event loop, unlike this one
    before, sent = [_led(node) for node in others], list[bytes]()

    async def publish(client: Client) -> None:
        topic = await client.topic("events")
        while True:
            value = b"%d " % len(sent) + bytes(1_000)
            await topic.publish(value, partition=len(sent) % 6)
            sent.append(value)
            await trio.sleep(0.1)

    async with world.client(hung.node_id) as client:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(publish, client)
            world.disks[hung.node_id].hung = True
            await _until(lambda: sum(len(_led(node)) for node in others) == len(hung.groups.opened), 10)
            await _until(lambda: not _led(hung), 1)
            await trio.sleep(2)
            held_bytes, count = hung.store.statistics().memory_bytes, len(sent)
            await _until(lambda: len(sent) > count + 30, 5)
            assert hung.store.statistics().memory_bytes == held_bytes
            await (await client.queue("created")).publish(b"through the node with the hung disk")
            reports = {each["node"]: each["not_ready"] for each in (await client.cluster_status())["nodes"]}
            assert {node: found for node, found in reports.items() if found} == {
                hung.node_id: ["the disk of this node is hung: writes to it do not complete"]
            }
            assert not _led(hung)
            world.disks[hung.node_id].hung = False
            await _until(lambda: not hung.health.readiness_failures(), 10)
            nursery.cancel_scope.cancel()
        await _until(lambda: _is_settled(world), 60)
        found = {message.value async for message in (await client.topic("events")).read(to_end=True)}
    assert found >= set(sent)
    for node, led in zip(others, before, strict=True):
        assert led.items() <= _led(node).items(), "a healthy leader was deposed"


@pytest.mark.verify
@pytest.mark.parametrize("seed", sampled(range(4), [0]))
def test_node_with_a_hung_disk_gives_up_its_leaderships_and_forwards_requests(seed: int) -> None:
    simulate(seed, _hang_a_disk)


async def _change_the_catalogue_during_a_hang(world: World) -> None:
    async with world.client() as admin:
        await admin.topic("events", partitions=6)
    await _until(lambda: _is_settled(world), 60)
    hung, *others = sorted(world.nodes.values(), key=lambda node: 0 in _led(node))
    disk, names = world.disks[hung.node_id], []

    async def create(name: str) -> None:
        await admin.queue(name)
        names.append(name)
        with trio.fail_after(1):
            assert (await client.describe(name)).name == name

    async with world.client(others[0].node_id) as admin, world.client(hung.node_id) as client:
        disk.hung = True
        try:
            await admin.queue("first")
            await trio.sleep(1.5)
            await create("stalled")
            await _until(lambda: hung.peers.has_withdrawn, 10)
            await create("withdrawn")
            for node in others:
                await node.groups.opened[0]._log.snapshot_now()
            await create("flushed")
            leader, follower = sorted((node.groups.opened[0] for node in others), key=lambda each: not each.ready)
            await leader.transfer(follower.replica).wait()
            await create("transferred")
            await client.delete(names.pop())
        finally:
            disk.hung = False
        versions = []
        hung.metadata.on_change = partial(_record_version, hung, hung.metadata.on_change, versions)
        before, group = hung.metadata.catalogue.version, hung.groups.opened[0]
        assert group.checkpoint() is None, "the state is ahead of the log"
        await _until(lambda: _is_settled(world), 60)
        await create("rejoined")
        assert [before, *versions] == sorted([before, *versions]), "the catalogue went back"
    await _until(lambda: _is_settled(world), 60)
    assert len({node.metadata.snapshot() for node in world.nodes.values()}) == 1
    assert {topic.name for topic in hung.metadata.catalogue.topics("queue")} == {"first", *names}


def _record_version(node: Node, on_change, versions: list[int], result) -> None:
    versions.append(node.metadata.catalogue.version)
    on_change(result)


@pytest.mark.verify
@pytest.mark.parametrize("recent_bytes", [0, copier.RECENT_BYTES], ids=["snapshots", "commands"])
def test_node_with_a_hung_disk_follows_the_catalogue(recent_bytes: int, monkeypatch) -> None:
    monkeypatch.setattr(copier, "RECENT_BYTES", recent_bytes)
    simulate(0, _change_the_catalogue_during_a_hang)


async def _hang_all_disks(world: World) -> None:
    async with world.client() as client:
        topic = await client.topic("events")
        await _until(lambda: _is_settled(world), 60)
        async with trio.open_nursery() as nursery:
            for disk in world.disks.values():
                disk.hung = True
            nursery.start_soon(topic.publish, b"late")
            await _until(lambda: all(node.store.watchdog.hung for node in world.nodes.values()), 10)
            await trio.sleep(1)
            assert sum(node.peers.has_withdrawn for node in world.nodes.values()) == 1
            for disk in world.disks.values():
                disk.hung = False
        assert [message.value async for message in topic.read(to_end=True)] == [b"late"]


@pytest.mark.verify
def test_a_majority_stays_in_replication_when_all_disks_hang() -> None:
    simulate(0, _hang_all_disks)


async def _lose_a_node_and_hang_the_leader(world: World) -> None:
    async with world.client() as client:
        topic = await client.topic("events", partitions=8)
        await _until(lambda: _is_settled(world), 60)
        hung = next(node for node in world.nodes.values() if 0 in _led(node))
        lost = max(world.nodes.keys() - {hung.node_id})
        catalogue = hung.metadata.catalogue
        partition = next(
            index
            for index, group in enumerate(catalogue.topic("events").groups)
            if group not in world.nodes[lost].groups.opened
        )
        world.cut_off(lost)
        world.disks[hung.node_id].hung = True
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(partial(topic.publish, b"served", partition=partition))
                await _until(lambda: hung.peers.has_withdrawn and not _led(hung), 10)
            assert not catalogue.node(lost).dead
            async with world.client(min(world.nodes.keys() - {lost, hung.node_id})) as other:
                rows = (await other.cluster_status())["unhealthy"]
            assert rows
            assert not any(hung.node_id in row["in_sync"] for row in rows)
        finally:
            world.disks[hung.node_id].hung = False


def test_hung_node_withdraws_before_a_lost_one_is_declared_dead(monkeypatch) -> None:
    monkeypatch.setitem(HOSTS, 4, "four")
    simulate(0, _lose_a_node_and_hang_the_leader)
