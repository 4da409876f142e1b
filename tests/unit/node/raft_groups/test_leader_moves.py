"""The record of a node's planned leader moves."""

import pytest
import trio
from structlog.testing import capture_logs

from cluster.placement.reasons import LEADER_EXPLANATIONS, LeaderReason
from node.monitoring.moves import take_leader_moves
from node.raft_groups.leader_moves import (
    CONFIRM_MS,
    LISTED_LEADER_MOVES,
    PARTITIONS_PER_LINE,
    RECENT_MS,
    LeaderMoves,
)
from plait.wire.errors import Unavailable
from replication.raft.membership import Membership
from replication.runtime.promise import Promise
from tests.unit.cluster.placement.world import World
from tests.unit.replication.runtime.actor_helpers import TrioClock


class Led:
    """A Raft group that node 1 leads. Its replicas 11 to 13 are on the nodes 1 to 3."""

    def __init__(self, group):
        self.group = group
        self.membership = Membership({11: 1, 12: 2, 13: 3})
        self.leader_node = 1
        self.stopped = False
        self.transferred = Promise()

    def transfer(self, replica, is_slow):
        return self.transferred

    def step_down(self, leader_node):
        self.leader_node = leader_node
        self.transferred.resolve(None)


class Node:
    def __init__(self, nursery, partitions=1):
        world = World(1, 1, 1)
        self.groups = [Led(group) for group in world.create(partitions)]
        self.topic = world.catalogue.partition_of(self.groups[0].group)[0].name
        self.moves = LeaderMoves(TrioClock(), self, world.catalogue, node_id=1)
        self._nursery = nursery

    def spawn(self, name, run):
        self._nursery.start_soon(run)


def test_every_reason_has_an_explanation():
    assert set(LEADER_EXPLANATIONS) == set(LeaderReason)


async def test_a_move_counts_once_its_target_leads_and_for_an_hour(nursery, autojump_clock):
    node = Node(nursery)
    (group,) = node.groups
    with capture_logs() as lines:
        node.moves.move(group, 12, LeaderReason.PIN)
        group.step_down(leader_node=0)
        await trio.sleep(2)
        assert (node.moves.recent(), lines) == ([], [])
        group.leader_node = 2
        await trio.sleep(2)
    (move,) = node.moves.recent()
    assert (move.partition, move.from_node, move.to_node, move.reason) == (f"{node.topic}/0", 1, 2, "pin")
    assert [(line["event"], line["partitions"], line["to_node"], line["reason"]) for line in lines] == [
        ("leaders moved", [move.partition], 2, "pin")
    ]
    await trio.sleep(RECENT_MS / 1_000)
    assert (node.moves.recent(), node.moves.totals) == ([], {LeaderReason.PIN: 1})


@pytest.mark.parametrize("outcome", ["timeout", "another node wins", "no leader", "stopped"])
async def test_a_move_that_did_not_happen_is_not_counted(outcome, nursery, autojump_clock):
    node = Node(nursery)
    (group,) = node.groups
    node.moves.move(group, 12, LeaderReason.BALANCE)
    group.stopped = outcome == "stopped"
    if outcome == "timeout":
        group.transferred.reject(Unavailable("timed out"))
    else:
        group.step_down(leader_node=3 if outcome == "another node wins" else 0)
    await trio.sleep(CONFIRM_MS / 1_000 + 1)
    group.leader_node = 2  # by a later election
    await trio.sleep(2)
    assert (node.moves.recent(), node.moves.totals) == ([], {})
    assert not nursery.child_tasks, "an idle node does not poll"


async def test_a_shutdown_names_every_partition_in_few_lines_before_it_ends(nursery, autojump_clock):
    node = Node(nursery, partitions=1_010)
    with capture_logs() as lines:
        for number, group in enumerate(node.groups):
            node.moves.move(group, 12 + number % 2, LeaderReason.SHUTDOWN)
            group.step_down(leader_node=2 + number % 2)
        await node.moves.finish()
    named = sorted((name, line["to_node"]) for line in lines for name in line["partitions"])
    assert named == sorted((f"{node.topic}/{number}", 2 + number % 2) for number in range(1_010))
    assert len(lines) == 1_000 // PARTITIONS_PER_LINE + 2
    assert len(node.moves.recent()) == LISTED_LEADER_MOVES


def test_the_status_merges_the_newest_moves():
    reports = [{"leader_moves": [{"age_ms": age} for age in range(first, 40, 2)]} for first in (1, 0)]
    assert [move["age_ms"] for move in take_leader_moves(reports)] == list(range(LISTED_LEADER_MOVES))
    assert reports == [{}, {}]
