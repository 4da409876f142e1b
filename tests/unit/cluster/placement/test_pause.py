"""What the setting `moves_paused` stops, and what goes on."""

import pytest

from cluster.catalogue.backup import entries_of
from cluster.catalogue.machine import Catalogue
from cluster.model import commands
from cluster.model.definition_commands import ChangeClusterSettings
from cluster.model.move_commands import ExplainedMove
from cluster.model.redis_key_commands import RewindTime
from plait.wire.backup.entries import SettingEntry
from plait.wire.errors import Unavailable
from tests.unit.cluster.placement.test_requested import change, nodes_of, placed
from tests.unit.cluster.placement.world import World


def pause(world, at_ms=0):
    world.apply(ChangeClusterSettings({"moves_paused": 1}, [], at_ms))


def resume(world):
    world.apply(ChangeClusterSettings({}, ["moves_paused"], 0))


def paused_world(hosts, zones=0):
    world = World(*[1] * hosts, zones=zones)
    groups = world.create(24)
    world.settle()
    pause(world)
    return world, groups


def placements(world, groups):
    return [nodes_of(world, group) for group in groups]


@pytest.mark.parametrize("zones", [0, 4])
def test_a_new_host_gets_nothing_until_the_pause_ends(zones):
    world, groups = paused_world(3, zones)
    before = placements(world, groups)
    host = world.add_host()
    world.settle()
    assert placements(world, groups) == before
    resume(world)
    world.settle()
    assert world.leaders(groups)[host] >= 5


@pytest.mark.parametrize("cause", ["dead", "draining", "leaving"])
def test_repairs_go_on_and_move_nothing_else(cause):
    world, groups = paused_world(4)
    before = placements(world, groups)
    world.add_host()
    if cause == "dead":
        world.kill(4)
        world.settle()
    else:
        change(world, 4, cause)
    for old, new in zip(before, placements(world, groups), strict=True):
        assert (set(old) - set(new), len(new)) == (set(old) & {4}, 3)
        assert old[0] in (4, new[0])


def test_a_new_replication_factor_takes_effect():
    world, groups = paused_world(5)
    topic, _ = world.catalogue.partition_of(groups[0])
    world.apply(commands.ResizeTopic(topic.name, 0, 5, 0))
    world.settle()
    assert {len(nodes) for nodes in placements(world, groups)} == {5}


def test_a_placement_by_hand_is_made_at_once_but_returns_after_the_pause():
    world, _ = paused_world(4)
    group = placed(world, 3)
    assert nodes_of(world, group) == [3]
    change(world, 3, "draining")
    change(world, 3, "active")
    assert nodes_of(world, group) != [3]
    resume(world)
    world.settle()
    assert nodes_of(world, group) == [3]


def test_a_move_that_was_planned_before_the_pause_is_refused():
    world, groups = paused_world(3)
    before = world.catalogue.assignment(groups[0])
    places = [[node, 1] for node in reversed(before.nodes)]
    with pytest.raises(Unavailable, match="paused"):
        world.apply(ExplainedMove(groups[0], before.epoch, places, [], 0, "counts"))
    assert world.catalogue.assignment(groups[0]) == before


def test_the_age_survives_a_repetition_a_snapshot_and_a_corrected_clock():
    world = World(1)
    pause(world, at_ms=5_000)
    pause(world, at_ms=7_000)
    world.apply(ChangeClusterSettings({"moves": 4}, [], 8_000))
    restored = Catalogue()
    restored.restore(world.catalogue.snapshot())
    assert restored.moves_paused_ms(9_000) == 4_000
    world.apply(RewindTime(1_000))
    assert world.catalogue.moves_paused_ms(1_500) == 500
    resume(world)
    assert world.catalogue.moves_paused_ms(9_000) == 0


def test_a_backup_leaves_out_the_pause():
    world = World(1)
    world.apply(ChangeClusterSettings({"moves": 4, "moves_paused": 1}, [], 0))
    entries = entries_of(world.catalogue, with_loading=True)
    assert [entry.name for entry in entries if isinstance(entry, SettingEntry)] == ["moves"]
