"""Rebalancing of replicas and leaders when nodes join, leave or die."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from cluster.catalogue.machine import initial_voters
from cluster.model.nodes import Node
from cluster.placement.assignment import Assignment, Placement, initial_assignment, initial_metadata_assignment
from cluster.placement.assignment_table import Assignments
from cluster.placement.balance import COUNT_GAP
from cluster.placement.placer import place, replica_counts
from cluster.placement.rebalance import (
    ClusterLoad,
    is_deferred,
    plan_metadata_reassignment,
    plan_move,
)


def node(number: int, state: str = "active", *, dead: bool = False, rack: str = "") -> Node:
    return Node(number, f"node-{number}", 1, 0, rack=rack, state=state, dead=dead)  # type: ignore[arg-type]


def plan_reassignment(assignment, replicas, cluster):
    move = plan_move(assignment, replicas, cluster)
    return move and move.placements


class World:
    """Raft groups on nodes. Reassignments complete immediately."""

    def __init__(self, nodes: list[Node], up: list[int] | None = None) -> None:
        self.nodes = nodes
        self.up = up if up is not None else [each.node_id for each in nodes if not each.dead]
        self.assignments = Assignments()
        self.wanted: dict[int, int | None] = {}
        self.moves = 0

    def fleet(self) -> ClusterLoad:
        return ClusterLoad(self.nodes, self.assignments.node_loads(self.nodes), self.up)

    def create(self, count: int, wanted: int | None = None) -> None:
        able = [each for each in self.nodes if each.state == "active" and each.node_id in self.up]
        for _ in range(count):
            group = len(self.wanted) + 1
            self.assignments.put(group, initial_assignment(place(wanted, self.assignments.node_loads(able))))
            self.wanted[group] = wanted

    def settle(self, rounds: int = 30) -> None:
        """Until nothing is better."""
        for _ in range(rounds):
            fleet, changed = self.fleet(), 0
            for group, wanted in self.wanted.items():
                assignment = self.get(group)
                better = plan_reassignment(assignment, wanted, fleet)
                if better is not None:
                    changed += 1
                    self.assignments.put(group, assignment.reassigned(better).completed())
            self.moves += changed
            if not changed:
                return
        raise AssertionError("it never comes to rest")

    def get(self, group: int) -> Assignment:
        found = self.assignments.get(group)
        assert found is not None
        return found

    def loads(self) -> dict[int, int]:
        return {site.node: site.replicas for site in self.assignments.node_loads(self.nodes)}


def test_balanced_placement_is_unchanged():
    world = World([node(number) for number in (1, 2, 3, 4)])
    world.create(10)
    world.settle()
    assert world.moves == 0


def test_replicas_follow_growth_from_one_to_three_nodes():
    world = World([node(1)])
    world.create(1)
    world.nodes.append(node(2))
    assert plan_reassignment(world.get(1), None, world.fleet()) is None  # it is not up
    world.up = [1, 2]
    world.settle()
    assert world.get(1).placements == ((1, True), (2, False))
    world.nodes.append(node(3))
    world.settle()
    assert world.get(1).placements == ((1, True), (2, False))
    world.up = [1, 2, 3]
    world.settle()
    assert set(world.get(1).nodes) == {1, 2, 3}
    assert len(world.get(1).voters) == 3


def test_a_new_node_gets_its_share_of_replicas_and_of_leaders():
    world = World([node(number) for number in (1, 2, 3)])
    world.create(12)
    world.nodes.append(node(4))
    world.up.append(4)
    world.settle()
    assert world.loads() == {1: 9, 2: 9, 3: 9, 4: 9}
    led = [world.get(group).preferred for group in world.wanted]
    assert (
        max(led.count(each) for each in (1, 2, 3, 4)) - min(led.count(each) for each in (1, 2, 3, 4)) <= COUNT_GAP
    )
    assert world.moves <= 15


def test_a_dead_node_is_replaced_where_there_is_another_and_kept_where_there_is_none():
    world = World([node(1), node(2), node(3)])
    world.create(4)
    world.nodes[1] = node(2, dead=True)
    world.up = [1, 3]
    world.settle()
    assert all(2 in world.get(group).nodes for group in world.wanted)
    assert all(world.get(group).preferred != 2 for group in world.wanted)
    world.nodes.append(node(4))
    world.up = [1, 3, 4]
    world.settle()
    assert all(sorted(world.get(group).nodes) == [1, 3, 4] for group in world.wanted)


def test_draining_node_sheds_replicas_and_all_leaderships():
    world = World([node(1), node(2), node(3)])
    world.create(4)
    world.nodes[0] = node(1, "draining")
    world.settle()
    assert all(1 in world.get(group).nodes for group in world.wanted)
    assert all(world.get(group).preferred != 1 for group in world.wanted)
    world.nodes.append(node(4))
    world.up.append(4)
    world.settle()
    assert world.loads()[1] == 0


def test_a_leaving_node_goes_even_if_there_are_fewer_replicas_then():
    world = World([node(1), node(2), node(3)])
    world.create(4)
    world.nodes[0] = node(1, "leaving")
    world.settle()
    assert all(sorted(world.get(group).nodes) == [2, 3] for group in world.wanted)
    assert all(len(world.get(group).voters) == 1 for group in world.wanted)


def test_racks_are_kept_apart():
    world = World([node(1, rack="a"), node(2, rack="b"), node(3, rack="c"), node(4, rack="a")])
    world.create(6)
    world.settle()
    world.nodes[1] = node(2, rack="b", dead=True)
    world.nodes.append(node(5, rack="b"))
    world.up = [1, 3, 4, 5]
    world.settle()
    racks = {1: "a", 2: "b", 3: "c", 4: "a", 5: "b"}
    assert all({racks[each] for each in world.get(group).nodes} == {"a", "b", "c"} for group in world.wanted)


def test_racks_are_kept_apart_when_a_new_one_comes():
    world = World([node(1, rack="a"), node(2, rack="a"), node(3)])
    world.create(4, 2)
    world.nodes += [node(4, rack="b")]
    world.up.append(4)
    world.settle()
    racks = {1: "a", 2: "a", 3: "", 4: "b"}
    assert all([racks[each] for each in world.get(group).nodes] != ["a", "a"] for group in world.wanted)


def test_new_node_takes_its_share_from_the_same_rack():
    world = World([node(1, rack="a"), node(2, rack="b"), node(3, rack="c")])
    world.create(6)
    world.nodes.append(node(4, rack="b"))
    world.up.append(4)
    world.settle()
    assert world.loads() == {1: 6, 2: 3, 3: 6, 4: 3}


def test_a_rack_without_a_name_is_no_reason_to_move():
    world = World([node(1, rack="a"), node(2, rack="a")])
    world.create(2, 2)
    world.nodes.append(node(3))
    world.up.append(3)
    world.settle()
    assert world.moves == 1, "as many as make loads equal"


def metadata(world: World, assignment: Assignment) -> Assignment:
    better = plan_metadata_reassignment(assignment, world.fleet())
    return assignment if better is None else assignment.reassigned(better, numbered=True).completed()


def test_every_node_learns_the_catalogue_and_some_vote():
    world = World([node(number) for number in range(1, 8)])
    assignment = initial_metadata_assignment({number: number == 1 for number in range(1, 8)})
    assignment = metadata(world, assignment)
    assert len(assignment.voters) == 5
    assert len(assignment.learners) == 2
    voter = min(assignment.voters)
    world.nodes[voter - 1] = node(voter, dead=True)
    world.up.remove(voter)
    assignment = metadata(world, assignment)
    assert len(assignment.voters) == 5
    assert voter in assignment.learners


def test_dead_voter_is_kept_without_a_replacement():
    world = World([node(1), node(2), node(3, dead=True)])
    assignment = initial_metadata_assignment({1: True, 2: True, 3: True})
    assert plan_metadata_reassignment(assignment, world.fleet()) is None


def test_a_leaving_node_keeps_the_catalogue_until_it_has_nothing_else():
    world = World([node(1), node(2), node(3), node(4, "leaving")])
    catalogue = initial_metadata_assignment({1: True, 2: True, 3: True, 4: False})
    world.assignments.put(0, catalogue)
    world.assignments.put(9, initial_assignment([Placement(4, True)]))
    assert plan_metadata_reassignment(catalogue, world.fleet()) is None
    world.assignments.drop(9)
    assert plan_metadata_reassignment(catalogue, world.fleet()) == [(1, True), (2, True), (3, True)]


def test_reactivated_node_regains_its_catalogue_replica():
    world = World([node(1), node(2), node(3, "leaving")])
    world.assignments.put(0, initial_metadata_assignment({1: True, 2: True, 3: True}))
    catalogue = metadata(world, world.assignments.get(0))
    assert list(catalogue.nodes) == [1, 2]
    world.nodes[2] = node(3)
    world.assignments.put(0, catalogue)
    catalogue = metadata(world, catalogue)
    assert catalogue.voters == {1: 1, 2: 2, 3: 3}
    world.assignments.put(0, catalogue)
    assert plan_metadata_reassignment(catalogue, world.fleet()) is None


STATES = st.sampled_from(["active", "active", "active", "draining", "leaving"])
NODES = st.lists(st.tuples(STATES, st.booleans(), st.sampled_from(["", "a", "b", "c"])), min_size=1, max_size=7)


@given(NODES, NODES, st.lists(st.sampled_from([None, None, 1, 2, 3, 5]), min_size=1, max_size=12))
@example(
    first=[("active", False, "")],
    later=[("active", False, ""), ("active", False, "a"), ("active", False, "b"), ("active", True, "a")],
    topics=[None, None, None],
)
@settings(max_examples=200, deadline=None)
def test_rebalancing_always_converges(first, later, topics):
    world = World([node(1), *(node(number, rack=rack) for number, (_, _, rack) in enumerate(first, start=2))])
    for wanted in topics:
        world.create(1, wanted)
    world.nodes = [
        node(number, state, dead=dead, rack=rack) for number, (state, dead, rack) in enumerate(later, start=2)
    ]
    world.nodes.insert(0, node(1))
    world.up = [each.node_id for each in world.nodes if not each.dead]
    world.settle()
    whole = {each.node_id for each in world.nodes if each.state == "active" and not each.dead}
    staying = [each for each in world.nodes if each.state != "leaving"]
    for group, wanted in world.wanted.items():
        assignment = world.get(group)
        if is_deferred(assignment, wanted, world.fleet()):
            assert any(each.dead for each in staying)
            continue
        voters, learners = replica_counts(wanted, len(staying))
        good = set(assignment.nodes) & whole
        assert len(good) >= min(voters + learners, len(whole))
        assert not set(assignment.nodes) & {each.node_id for each in world.nodes if each.state == "leaving"}
        assert assignment.preferred in whole
        assert (len(assignment.voters), len(assignment.learners)) == replica_counts(wanted, len(assignment.nodes))
        assert not set(exchanges(world, assignment, whole))


def exchanges(world: World, assignment: Assignment, whole: set[int]) -> Iterator[tuple[int, int]]:
    """One node for another: what would make racks or nodes more even."""
    loads, racks = world.loads(), {each.node_id: each.rack for each in world.nodes}
    for giver in set(assignment.nodes) & whole:
        others = [racks[each] for each in assignment.nodes if each != giver and racks[each]]
        for taker in whole - set(assignment.nodes):
            if has_its_share_of_a_lost_rack(world, taker):
                continue
            there, here = others.count(racks[taker]), others.count(racks[giver])
            if (racks[taker] and there < here) or (there <= here and loads[giver] - loads[taker] >= COUNT_GAP):
                yield giver, taker


def has_its_share_of_a_lost_rack(world: World, taker: int) -> bool:
    """The rule in docs/reference/placement.md."""
    loads = world.loads()
    in_racks = [each for each in world.nodes if each.rack]
    active = [each for each in in_racks if each.state == "active"]
    racks = {each.rack for each in active}
    its_rack = {each.rack for each in active if each.node_id == taker}
    mates = [each for each in active if each.rack in its_rack]
    if len(racks) < 2 or not mates or 2 * sum(each.dead for each in mates) < len(mates):
        return False
    return loads[taker] * len(racks) * len(mates) >= sum(loads[each.node_id] for each in in_racks)


def three_nodes(wanted: int | None = None) -> World:
    world = World([node(1), node(2), node(3)])
    world.create(6, wanted)
    return world


def test_removal_waits_for_a_node_that_is_down():
    world = three_nodes()
    world.nodes[1], world.up = node(2, "leaving"), [1, 2]
    world.settle()
    assert world.moves == 0
    assert all(is_deferred(world.get(group), None, world.fleet()) for group in world.wanted)
    world.up.append(3)
    world.settle()
    assert world.loads()[2] == 0


def test_a_node_that_is_down_can_be_removed():
    world = three_nodes()
    world.nodes[2], world.up = node(3, "leaving"), [1, 2]
    world.settle()
    assert world.loads() == {1: 6, 2: 6, 3: 0}


@pytest.mark.parametrize("replicas", [1, 2])
def test_a_lower_replica_count_keeps_the_replicas_that_are_up(replicas: int):
    world = three_nodes(3)
    world.up = [1, 2]
    world.wanted = dict.fromkeys(world.wanted, replicas)
    world.settle()
    assert world.loads() == {1: 3 * replicas, 2: 3 * replicas, 3: 0}


def test_a_higher_replica_count_takes_no_vote_from_a_live_node():
    world = World([node(1), node(2)])
    world.create(1, 2)
    world.nodes.append(node(3))
    assert plan_reassignment(world.get(1), 3, world.fleet()) is None


@pytest.mark.parametrize(
    ("racks", "voters"), [("aaabbcc", "aabbc"), ("aaabc", "abc"), ("aabc", "abc"), ("aaaaabb", "aaabb")]
)
def test_catalogue_voters_are_spread_over_racks(racks: str, voters: str):
    world = World([node(number, rack=rack) for number, rack in enumerate(racks, start=1)])
    assignment = metadata(world, initial_metadata_assignment(initial_voters(dict.fromkeys(world.up, 0))))
    assert "".join(racks[each - 1] for each in assignment.voters) == voters
    assert plan_metadata_reassignment(assignment, world.fleet()) is None
    world.up.remove(max(assignment.voters))
    assert plan_metadata_reassignment(assignment, world.fleet()) is None, "a restart moves no vote"


@given(NODES, st.data())
@settings(max_examples=600, deadline=None)
def test_no_plan_takes_a_live_majority(shapes, data):
    nodes = [node(number, state, dead=dead, rack=rack) for number, (state, dead, rack) in enumerate(shapes, 1)]
    up = [each.node_id for each in nodes if not each.dead and data.draw(st.integers(0, 3))]
    world, ids = World(nodes, up), data.draw(st.permutations([each.node_id for each in nodes]))
    voters = data.draw(st.integers(1, len(ids)))
    places = [Placement(each, number < voters) for number, each in enumerate(ids)]
    group = initial_assignment(places[: voters + data.draw(st.integers(0, 1))])
    replicas = data.draw(st.sampled_from([None, 1, 2, 3, 4, 5]))
    for planned in (
        plan_reassignment(group, replicas, world.fleet()),
        plan_metadata_reassignment(initial_metadata_assignment(dict(places)), world.fleet()),
    ):
        if planned is not None and 2 * len(set(ids[:voters]) & set(up)) > voters:
            voting = {each for each, votes in planned if votes}
            assert 2 * len(voting & set(up)) > len(voting)
    if not world.fleet().absent and all(each.node_id in up for each in nodes):
        assert not is_deferred(group, replicas, world.fleet())
