"""Placement on hosts with several shards, through the catalogue's commands."""

from __future__ import annotations

from collections import Counter

import cbor2
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.catalogue.machine import METADATA_GROUP, Catalogue
from cluster.model import commands
from cluster.model.nodes import NODES_MAX
from cluster.placement.shards import shard_number
from plait.wire.errors import AlreadyExists, BadRequest, NotFound
from replication.raft.membership import MEMBERS_MAX
from tests.unit.cluster.placement.world import World


@pytest.mark.parametrize("shards", [2, 3, 4, 8, 16])
def test_partitions_and_consecutive_queues_take_the_shards_in_turn(shards):
    assert {shard_number(77, partition, shards) for partition in range(shards)} == set(range(shards))
    assert {shard_number(group, 0, shards) for group in range(5 * shards, 6 * shards)} == set(range(shards))


@pytest.mark.parametrize("shards", [2, 4, 8])
@pytest.mark.parametrize("stride", [2, 3, 4])
def test_queues_that_alternate_with_others_use_all_shards(shards, stride):
    counts = Counter(shard_number(9 + stride * number, 0, shards) for number in range(25 * shards))
    assert len(counts) == shards
    assert max(counts.values()) <= 32


def test_a_single_host_keeps_one_copy_and_one_catalogue_voter():
    world = World(4)
    groups = world.create(8, replicas=3)
    world.settle()
    assert Counter(place for group in groups for place in world.places(group)) == {(1, n): 2 for n in range(4)}
    assert list(world.catalogue.assignment(METADATA_GROUP).voters) == [1]


def test_a_group_has_the_same_shard_on_every_host_and_leaders_are_even():
    world = World(8, 8, 8)
    world.settle()
    groups = world.create(240)
    assert world.settle() == 0
    assert all(len({shard for _, shard in world.places(group)}) == 1 for group in groups)
    leaders = world.leaders(groups)
    assert len(leaders) == 24
    assert max(leaders.values()) - min(leaders.values()) <= 2  # the coordinators count too
    assert sorted(world.catalogue.assignment(METADATA_GROUP).voters) == [1, 2, 3]


def test_groups_created_while_a_host_is_down_still_span_three_hosts():
    world = World(8, 8, 8)
    world.down = set(world.nodes_of(3))
    groups = world.create(48)
    for node in world.down:
        world.apply(commands.SetLiveness(node, 1, True, 0))
    world.settle()
    assert all([host for host, _ in world.places(group)] == [1, 2, 3] for group in groups)
    assert world.down.isdisjoint(world.leaders(groups))


def test_a_restarting_shard_keeps_its_replicas_and_a_dead_one_hands_them_to_its_siblings():
    world = World(2, 2, 2)
    world.settle()
    groups, lost = world.create(8), world.nodes_of(2)[1]
    world.down = {lost}
    assert world.settle() == 0
    world.apply(commands.SetLiveness(lost, 1, True, 0))
    world.settle()
    assert all(world.places(group)[1] == (2, 0) and len(world.places(group)) == 3 for group in groups)


@pytest.mark.parametrize("state", ["active", "draining"])
def test_a_host_gains_shards_and_gives_them_up(state):
    world = World(1, 1, 1)
    groups = world.create(16)
    world.set_shards(2, 4)
    world.settle()
    assert Counter(world.places(group)[1] for group in groups) == {(2, number): 4 for number in range(4)}
    world.apply(commands.ChangeNode(2, state, 0))
    world.set_shards(2, 1)
    world.settle()
    assert world.nodes_of(2) == [2]
    assert all(world.places(group) == [(1, 0), (2, 0), (3, 0)] for group in groups)


def test_a_host_with_more_shards_gets_more_replicas():
    world = World(4, 1, 1)
    groups = world.create(120, replicas=1)
    world.settle()
    hosts = Counter(world.places(group)[0][0] for group in groups)
    assert hosts[1] >= 3 * hosts[2] > 0


def test_a_state_applies_to_the_whole_host_whose_first_shard_leaves_last():
    world = World(2, 2, 2, 2)
    groups, (first, second) = world.create(8), world.nodes_of(4)
    world.apply(commands.ChangeNode(second, "leaving", 0))
    assert [node.state for node in world.catalogue.shards_of(4)] == ["leaving"] * 2
    world.settle()
    assert all(map(world.catalogue.node_was_removed, (first, second)))
    assert all(len(world.places(group)) == 3 for group in groups)


def test_activating_a_host_does_not_keep_its_surplus_shards():
    world = World(3, 1)
    world.set_shards(1, 2)
    for state in ("draining", "active"):
        world.apply(commands.ChangeNode(1, state, 0))
    assert [node.state for node in world.catalogue.shards_of(1)] == ["active", "active", "leaving"]


def test_an_emptied_shard_is_replaced_only_if_other_hosts_have_its_data():
    alone, three = World(2), World(2, 2, 2)
    alone.create(4)
    with pytest.raises(AlreadyExists, match="only replica"):
        alone.add_shard(1, 1)
    groups, old = three.create(4), three.nodes_of(1)[1]
    three.down = {old}
    new = three.add_shard(1, 1)
    three.settle()
    assert three.nodes_of(1) == [1, new]
    assert all(len(three.places(group)) == 3 for group in groups)


def test_invalid_shards_and_placements_are_refused():
    world = World(2, 2)
    with pytest.raises(NotFound, match="takes no shard 2"):
        world.add_shard(1, 2)
    (group,) = world.create()
    with pytest.raises(BadRequest, match="distinct hosts"):
        world.apply(commands.Reassign(group, 1, [[node, 1] for node in world.nodes_of(1)], [], 0))
    with pytest.raises(BadRequest, match=f"at most {NODES_MAX} shards"):
        world.apply(commands.SetShards(1, NODES_MAX - 1, 0))


def test_thirty_hosts_of_sixteen_shards_fit_and_survive_a_snapshot():
    world = World(*[16] * 30)
    groups = world.create(160)
    assert len(world.catalogue.assignment(METADATA_GROUP).nodes) == 480 <= NODES_MAX <= MEMBERS_MAX
    assert len(world.leaders(groups)) == 160
    restored = Catalogue()
    restored.restore(world.catalogue.snapshot())
    assert restored.nodes() == world.catalogue.nodes()


def test_nodes_without_shards_are_stored_as_earlier_versions_read_them():
    _, rows, _ = cbor2.loads(World(1, 1).catalogue.snapshot())[6]
    assert [len(row) for row in rows] == [11, 11]


def test_a_leader_does_not_circle_through_a_host_with_fewer_shards():
    world = World(4, 1, 4, 3, 2)
    world.create(6)
    # Each step has the nodes that are down, those of them that are dead, and a host with its new number of shards.
    steps = [
        ({1, 9, 10, 11}, {1, 10}, 5, 2),
        (set(range(1, 13)), {1, 4, 5, 6, 7, 12}, 4, 4),
        ({4}, set(), 2, 1),
        (set(range(1, 14)), set(), 5, 1),
    ]
    for down, dead, host, shards in steps:
        world.down = down
        for node in world.catalogue.nodes():
            world.apply(commands.SetLiveness(node.node_id, 1, node.node_id in dead, 0))
        world.set_shards(host, shards)
        world.create(3)
        world.settle()
    world.down = set()
    assert world.settle() > 0
    assert world.settle() == 0


@settings(max_examples=150)
@given(st.lists(st.integers(1, 4), min_size=1, max_size=5), st.data())
def test_no_change_puts_two_replicas_on_a_host_and_all_come_to_rest(shards, data):
    world, hosts = World(*shards), st.integers(1, len(shards))
    groups = list(world.create(6))
    for _ in range(4):
        world.down = data.draw(st.sets(st.sampled_from([node.node_id for node in world.catalogue.nodes()])))
        for node in world.catalogue.nodes():
            is_dead = node.node_id in world.down and data.draw(st.booleans())
            world.apply(commands.SetLiveness(node.node_id, 1, is_dead, 0))
        world.set_shards(data.draw(hosts), data.draw(st.integers(1, 4)))
        groups += world.create(3)
        world.settle()
    world.down = set()
    for node in world.catalogue.nodes():
        world.apply(commands.SetLiveness(node.node_id, 1, False, 0))
    world.settle()
    assert all(node.state == "active" for node in world.catalogue.nodes())
    assert all(len(world.places(group)) == min(3, len(shards)) for group in groups)
