"""Leaderships and clients leave a slow host, and wait for a restarted one. All times are simulated."""

from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from cluster.model.definition_commands import PutPolicy
from node.monitoring.health import OPENING
from replication.group.driver import Group
from tests.integration.nodes import batch_of
from tests.integration.simulated_cluster import HOSTS, simulate
from tests.sampling import sampled
from tests.sim.hosts.world import HostWorld
from tests.sim.pauses import Gate
from tests.sim.run import run_sim

pytestmark = pytest.mark.slow


def leads(node):
    return sum(group.ready for group in node.groups.opened.values())


def gained(nodes):
    return [node.groups.leadership_log.gained for node in nodes]


async def within(limit_s, condition):
    with trio.fail_after(limit_s):
        while not condition():  # noqa: ASYNC110 - simulated time
            await trio.sleep(0.25)


async def start_load(node, partitions=3):
    """Return the list to which each publish is added."""
    await node.broker.admin.create("topic", "events", {"partitions": partitions}).wait()
    sent = []

    async def publish():
        while True:
            sent.append(node.broker.publisher.publish("events", len(sent) % partitions, batch_of(b"x"), "load"))
            await trio.sleep(1.2 / partitions)

    node.broker.tasks.spawn("load", publish)
    await trio.sleep(3)
    return sent


@asynccontextmanager
async def slow_disk(world, *node_ids, latency_ms=300):
    for each in node_ids:
        world.disks[each].latency_ns = lambda _: latency_ms * 1_000_000
    yield
    for each in node_ids:
        world.disks[each].latency_ns = lambda _: 0


@asynccontextmanager
async def slow_network(world, *node_ids, round_trip_s=0.4):
    pipes = [pipe for each in node_ids for pipe in world.internet._of(HOSTS[each])]
    for pipe in pipes:
        pipe.stretch = SimpleNamespace(judge=lambda data: [(round_trip_s / 2, False, data)])
    yield
    for pipe in pipes:
        pipe.stretch = None


@asynccontextmanager
async def slow_cpu(world, *node_ids):
    async def starve():
        while True:
            for each in node_ids:
                gate.pause(HOSTS[each])
            await trio.sleep(0.3)
            gate.resume_all()
            await trio.sleep(0.02)

    gate = Gate()
    gate.install()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(starve)
        yield
        nursery.cancel_scope.cancel()
    gate.resume_all()


FAULTS = {"disk": slow_disk, "network": slow_network, "cpu": slow_cpu}


@pytest.mark.verify
@pytest.mark.parametrize("cause", sampled(list(FAULTS), ["network"]))
def test_leaderships_leave_a_slow_host_until_it_has_been_well_for_a_while(cause, monkeypatch):
    monkeypatch.setattr("node.slow_hosts.judgement.WELL_MS", 5_000)

    async def scenario(world):
        sick = world.nodes[world.nodes[1].metadata.leader]
        other = world.nodes[sick.node_id % 3 + 1]
        sent = await start_load(other)
        share, before = leads(sick) - 1, gained([sick])  # the catalogue has no preferred leader
        async with FAULTS[cause](world, sick.node_id), world.client(other.node_id) as client:
            await within(15, lambda: not leads(sick))
            await trio.sleep(2)
            nodes = (await client.cluster_status())["nodes"]
            assert [(each["node"], *each["slow"]) for each in nodes if each["slow"]] == [(sick.node_id, cause)]
            assert not sick.health.readiness_failures()
            assert bool(sick.health.reasons_to_avoid()) == (cause != "disk")
            with trio.fail_after(0.2):
                for partition in range(3):
                    await other.broker.publisher.publish("events", partition, batch_of(b"x"), "c").wait()
        await trio.sleep(9)
        assert gained([sick]) == before
        await within(10, lambda: leads(sick) == share)
        assert not [each.error for each in sent if each.error]

    simulate(0, scenario)


@pytest.mark.verify
@pytest.mark.parametrize("cause", sampled(list(FAULTS), ["disk"]))
def test_a_cluster_that_is_slow_everywhere_moves_nothing(cause):
    async def scenario(world):
        await start_load(world.nodes[1])
        before = gained(world.nodes.values())
        async with FAULTS[cause](world, *HOSTS):
            await trio.sleep(15)
        assert gained(world.nodes.values()) == before

    simulate(0, scenario)


@pytest.mark.verify
def test_a_link_that_is_slower_than_an_election_is_left_unless_that_is_turned_off():
    async def scenario(world):
        await start_load(world.nodes[1])
        async with slow_network(world, 3, round_trip_s=1.2):
            await within(15, lambda: not leads(world.nodes[3]))
            await world.nodes[1].metadata.change_settings({"slow_host_ms": None}, [])
            await within(8, lambda: not any(each.slow_hosts.is_set_aside(3) for each in world.nodes.values()))

    simulate(0, scenario)


@pytest.mark.verify
def test_a_host_that_is_set_aside_still_counts_for_the_majority():
    async def scenario(world):
        await start_load(world.nodes[1])
        async with slow_network(world, 3), world.client(1) as client:
            await within(15, lambda: not leads(world.nodes[3]))
            world.cut_off(2)
            with trio.fail_after(15):
                await (await client.topic("events", create=False)).publish(b"kept")

    simulate(0, scenario)


@pytest.mark.verify
def test_a_very_slow_disk_stays_out_for_longer_each_time():
    async def scenario(world):
        await start_load(world.nodes[1])
        peers, times_s = world.nodes[3].peers, []
        async with slow_disk(world, 3, latency_ms=3_000):
            for _ in range(4):
                await within(30, lambda: peers.has_withdrawn)
                began_s = trio.current_time()
                await within(90, lambda: not peers.has_withdrawn)
                times_s.append(trio.current_time() - began_s)
                assert world.nodes[1].slow_hosts.is_set_aside(3)
        assert times_s[-1] > times_s[0] + 25

    simulate(0, scenario)


@pytest.mark.verify
def test_the_silence_limit_applies_at_once_to_nodes_and_elections():
    async def scenario(world):
        await start_load(world.nodes[1], partitions=12)
        await world.nodes[1].metadata.change_settings({"silence_ms": 8_000}, [])
        await trio.sleep(0.5)
        before = gained(world.nodes.values())
        gate = Gate()
        gate.install()
        gate.pause(HOSTS[3])
        await trio.sleep(7.5)
        assert world.nodes[1].peers.is_up(3)
        assert gained(world.nodes.values()) == before
        await within(2, lambda: gained(world.nodes.values()) != before)
        assert not world.nodes[1].peers.is_up(3)
        gate.resume_all()

    simulate(0, scenario)


def test_a_node_that_stops_hands_over_its_busy_partitions_first(monkeypatch):
    monkeypatch.setattr("node.raft_groups.controlled_shutdown.TRANSFERS", 1)

    async def scenario(world):
        node = world.nodes[1]
        await start_load(node)
        await trio.sleep(5)
        busy = set(node.metadata.catalogue.topic("events").groups)
        for partition in range(3):
            await node.broker.publisher.publish("events", partition, batch_of(b"x"), "c").wait()
        order, transfer = [], Group.transfer

        def record(group, to, **options):
            order.append(group.group)
            return transfer(group, to, **options)

        monkeypatch.setattr(Group, "transfer", record)
        await node.hand_over()
        assert len(order) > 2
        assert order[0] in busy

    simulate(0, scenario)


def test_every_node_prepares_a_policy_before_it_applies_it(monkeypatch):
    monkeypatch.setattr("cluster.catalogue.look_ahead.PLAN_STEP_TOPICS", 1)

    async def scenario(world):
        await world.nodes[1].broker.admin.create("queue", "jobs", {"partitions": 1}).wait()
        await trio.sleep(0.5)
        catalogues = [node.metadata.catalogue for node in world.nodes.values()]
        for each in catalogues:
            each.definitions.policies.overlay = Mock(side_effect=AssertionError)
        await (
            world.nodes[1]
            .metadata.submit_nowait(PutPolicy("/", "p", "", "all", 0, {"max-length": 7}, False, 5))
            .wait()
        )
        await within(1, lambda: all(each.topic("jobs").settings.max_backlog_records == 7 for each in catalogues))

    simulate(0, scenario)


@pytest.mark.parametrize("starting", [("stage", OPENING), ("catching_up", "replicas are catching up")])
def test_a_node_gets_no_leadership_until_it_serves(starting, monkeypatch):
    async def scenario(world):
        await start_load(world.nodes[1])
        node = world.nodes[3]
        with monkeypatch.context() as patch:
            patch.setattr(node.health, *starting)
            group = next(each for each in node.groups.opened.values() if each.group and each.ready)
            await group.transfer(group.followers()[0].replica).wait()
            await trio.sleep(3)
            assert not group.ready
        await within(6, lambda: group.ready)

    simulate(0, scenario)


def on_hosts(shards, scenario):
    async def run(random):
        async with trio.open_nursery() as nursery:
            world = HostWorld(random, nursery, shards)
            world.internet.whole_share = 0.95
            world.start(*world.counts)
            await within(60, lambda: len(world.nodes()) == sum(shards))
            await scenario(world)
            nursery.cancel_scope.cancel()

    run_sim(0, run)


@pytest.mark.verify
def test_all_shards_of_a_host_are_set_aside_together_until_it_restarts():
    """tikv/pd#4800 and #5808: a host stayed set aside after a restart."""

    async def scenario(world):
        first = world.shards[1][0].node
        await start_load(first, partitions=6)
        shards = world.shards[3].values()
        world.shards[3][1].disk.latency_ns = lambda _: 300_000_000
        await within(15, lambda: not any(leads(each.node) for each in shards))
        world.crash(3)
        world.start(3)
        await within(20, lambda: all(each.node and leads(each.node) for each in shards))

    on_hosts([1, 1, 2], scenario)


@pytest.mark.verify
def test_a_host_that_is_still_slow_after_a_restart_gets_no_leadership():
    async def scenario(world):
        await start_load(world.shards[1][0].node)
        sick = world.shards[3][0]
        sick.disk.latency_ns = lambda _: 300_000_000
        await within(15, lambda: not leads(sick.node))
        await trio.sleep(2)
        world.crash(3)
        world.start(3)
        await within(5, lambda: sick.node)
        sick.disk.latency_ns = lambda _: 300_000_000
        await trio.sleep(20)
        assert gained([sick.node]) == [0]

    on_hosts([1, 1, 1], scenario)


@pytest.mark.parametrize(("host", "waits"), [("plait-2.nodes.svc", True), ("10.0.0.3", False)])
def test_a_restarted_node_leads_once_clients_have_left_its_old_address(host, waits, monkeypatch):
    """cockroachdb/cockroach#96519"""
    monkeypatch.setattr("node.raft_groups.leadership_offers.STALE_ADDRESS_MS", 8_000)

    async def scenario(world):
        for node in world.nodes():
            node.broker.topology.advertise("kafka", (host, 9092))
        await trio.sleep(3)
        restarted = world.shards[3][0]
        await restarted.node.hand_over()
        await trio.sleep(0.2)
        world.crash(3)
        world.start(3)
        await trio.sleep(5)
        assert bool(leads(restarted.node)) != waits
        await world.shards[2][0].node.hand_over()
        await trio.sleep(0.5)
        assert bool(leads(restarted.node)) != waits
        await within(20, lambda: leads(restarted.node))

    on_hosts([1, 1, 1], scenario)
