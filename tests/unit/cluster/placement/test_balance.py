"""Placement by topic and by load."""

from collections import Counter
from random import Random

import pytest

from cluster.catalogue import handlers, look_ahead
from cluster.catalogue.machine import Catalogue
from cluster.model import commands
from cluster.model.move_commands import ExplainedMove
from cluster.model.spread_commands import spread
from cluster.placement.usage import SURVEYS_IN_A_ROW, Margin, Survey, Usage
from node.monitoring.moves import describe_moves
from replication.machine.interface import run_steps
from tests.sampling import sampled
from tests.unit.cluster.placement.world import World


def by_host(world, amounts, leaders=False):
    found = Counter({host.node_id: 0 for host in world.catalogue.hosts()})
    for group, amount in Counter(amounts).items():
        nodes = world.catalogue.assignment(group).nodes
        for node in nodes[:1] if leaders else nodes:
            found[world.catalogue.host_of(node)] += amount
    return found


def placements(world):
    return {(group, each.preferred, frozenset(each.nodes)) for group, each in world.catalogue.assignments.items()}


def gap(counts):
    return max(counts.values()) - min(counts.values())


def peak_to_mean(amounts):
    return max(amounts.values()) * len(amounts) / sum(amounts.values())


def surveyed(world, amounts, capacities=None, times=SURVEYS_IN_A_ROW):
    """`amounts` stands for both bytes and requests."""
    equal = dict.fromkeys(by_host(world, {}), 1)
    survey = Survey(None, None)
    for _ in range(times):
        disks = Usage(amounts, by_host(world, amounts), equal | (capacities or {}), Margin(20, 0, 1e9))
        cores = Usage(amounts, by_host(world, amounts, leaders=True), equal, Margin(20, 0, 1e9))
        disks.count_survey(survey.disks, equal)
        cores.count_survey(survey.cores, equal)
        survey = Survey(disks, cores)
    return survey


@pytest.mark.parametrize("shards", [1, 8])
def test_a_topic_is_spread_although_a_host_has_just_joined(shards):
    world = World(shards, shards, shards)
    world.create(240)
    world.add_host(shards)
    groups = world.create(24)
    assert gap(by_host(world, groups, leaders=True)) == 0
    assert gap(by_host(world, groups)) <= 2
    world.settle()
    assert gap(by_host(world, groups, leaders=True)) <= 2


def test_added_partitions_go_where_the_topic_has_none():
    world = World(*[1] * 6)
    world.create(3)
    name = list(world.catalogue.topics())[-1].name
    world.create(3)
    groups = world.apply(commands.ResizeTopic(name, 6, 0, 0, [])).groups
    assert gap(by_host(world, groups, leaders=True)) == 0


@pytest.mark.parametrize("zones", [0, 3])
@pytest.mark.parametrize(("topics", "partitions"), [(1, 180), (20, 9), (180, 1)])
def test_many_hosts_can_take_over_from_one(zones, topics, partitions):
    world = World(*[1] * 9, zones=zones)
    world.settle()
    assignments = [world.catalogue.assignment(group) for _ in range(topics) for group in world.create(partitions)]
    for host in range(1, 10):
        successors = Counter(node for each in assignments if each.preferred == host for node in each.nodes[1:])
        assert len(successors) >= 6
    assert world.settle() == 0


def test_growing_spreads_every_topic_with_few_moves():
    world = World(1, 1, 1, zones=3)
    topics = [world.create(18) for _ in range(4)]
    for _ in range(6):
        world.add_host()
    needed = 2 * (4 * 18 + 2)
    assert world.settle() <= 1.25 * needed
    for groups in topics:
        assert gap(by_host(world, groups)) <= 2
        assert gap(by_host(world, groups, leaders=True)) <= 2


@pytest.mark.parametrize("seed", sampled(range(6), quick=[0]))
def test_a_skewed_load_is_evened_out_and_noise_moves_nothing_back(seed):
    random = Random(seed)
    world = World(*[1] * 9, zones=3 * (seed % 2))
    hot = world.create((4, 5, 12)[seed % 3])
    cold = [group for _ in range(12) for group in world.create(6)]
    amounts = dict.fromkeys(hot, 1 / len(hot)) | {group: random.uniform(0, 2) / len(cold) for group in cold}
    world.settle()
    assert world.settle(surveyed(world, amounts, times=SURVEYS_IN_A_ROW - 1)) == 0, "a burst moves nothing"
    for _ in range(2):  # a replica that leaves a full disk can take its leadership to a busy core
        world.settle(surveyed(world, amounts))
    assert peak_to_mean(by_host(world, amounts)) <= 1.3
    assert peak_to_mean(by_host(world, amounts, leaders=True)) <= 1.3
    assert world.settle(surveyed(world, amounts)) == 0
    left = set()
    for _ in range(12):
        before = placements(world)
        noisy = {group: amount * random.uniform(0.95, 1.05) for group, amount in amounts.items()}
        world.settle(surveyed(world, noisy))
        left |= before - placements(world)
        assert left.isdisjoint(placements(world))


def test_a_partition_that_would_overload_any_host_stays():
    world = World(*[1] * 6)
    groups = world.create(12)
    world.settle()
    assert world.settle(surveyed(world, {groups[0]: 1})) == 0


def test_a_small_disk_gets_fewer_replicas():
    world = World(*[1] * 4)
    amounts = dict.fromkeys(world.create(40), 1)
    small = world.add_host()
    world.settle(surveyed(world, amounts, {small: 0.25}))
    assert 6 <= by_host(world, amounts)[small] <= 8  # 120 replicas on 4.25 disks
    assert world.settle(surveyed(world, amounts, {small: 0.25})) == 0


def test_a_wide_topic_is_placed_alike_in_steps_and_at_once():
    prepared, plain = World(2, 2, 2, 2), World(2, 2, 2, 2)
    for command in (
        commands.CreateTopic("topic", "wide", {"partitions": 200}, 0, []),
        commands.ResizeTopic("wide", 300, 0, 0, [2]),
    ):
        before = prepared.catalogue.snapshot()
        run_steps(
            look_ahead.prepare(
                prepared.catalogue, plain.catalogue.applied_index + 1, commands.encode_command(spread(command))
            )
        )
        assert prepared.catalogue.snapshot() == before
        prepared.apply(command)
        plain.apply(command)
        assert prepared.catalogue.snapshot() == plain.catalogue.snapshot()


def test_the_reason_for_a_move_outlasts_a_restart():
    world = World(1, 1, 1)
    (group,) = world.create()
    world.add_host()
    world.apply(ExplainedMove(group, 1, [[1, 1], [2, 1], [4, 1]], [], 0, "disk"))
    restarted = Catalogue()
    restarted.restore(world.catalogue.snapshot())
    (move,) = describe_moves(restarted)["moves"]
    assert (move["leaves"], move["replicas"]) == ([3], [1, 2, 4])
    assert move["why"] == "the disk is fuller than the others"


def test_spreading_a_topic_does_not_overload_a_small_disk():
    world = World(*[1] * 4)
    amounts = dict.fromkeys(world.create(12), 1)
    small = world.add_host()
    world.settle(surveyed(world, amounts, {small: 0.25, 2: 0.4}, times=1))
    assert by_host(world, amounts)[small] <= 2  # 36 replicas on 3.65 disks


def test_a_released_command_is_placed_as_that_release_would():
    world = World(1, 1, 1)
    world.create(240)
    newest = world.add_host()
    released = commands.encode_command(commands.CreateTopic("topic", "old", {"partitions": 24}, 0, []))
    topic = handlers.apply_command(world.catalogue, world.catalogue.applied_index + 1, released).value
    assert world.leaders(topic.groups) == {newest: 24}
