"""The simulated year, and the mutants that its checker must catch."""

import os

import pytest

from cluster.catalogue.archive_histories import ArchiveHistories
from plait.tools.backup.archive import writer
from plait.tools.backup.archive.upkeep import rounds
from tests.sim.archive_year import events
from tests.sim.run import run_sim

YEARS = int(os.environ.get("PLAIT_YEARS", "1"))


def simulate(seed, days, chosen=events.EVENTS):
    return run_sim(seed, lambda _: events.simulate(seed, days, chosen))


def test_copied_disk_early_restart_and_wrong_clock():
    simulate(0, 2, [events.copy_writes_first, events.move_and_restart_early, events.clock_ahead])


@pytest.mark.verify
@pytest.mark.parametrize("seed", range(YEARS))
def test_archive_is_right_for_a_year(seed):
    counts = simulate(seed, 365)
    assert all(counts[event.__name__] > 1 for event in events.EVENTS)


@pytest.mark.verify
def test_mutant_that_accepts_any_parent_is_caught(monkeypatch):
    monkeypatch.setattr(ArchiveHistories, "_check_parent", lambda *_: None)
    with pytest.raises(AssertionError, match="has wrong records"):
        simulate(0, 100, [events.copy_writes_second])


@pytest.mark.verify
def test_mutant_that_trusts_the_wall_clock_is_caught(monkeypatch):
    monkeypatch.setattr(writer, "unproven_ms", lambda *_: 0)
    with pytest.raises(AssertionError, match="was deleted early"):
        simulate(0, 100, [events.clock_ahead])


@pytest.mark.verify
def test_mutant_without_anchors_is_caught(monkeypatch):
    monkeypatch.setattr(writer, "adds_old_spans", lambda *_: False)
    with pytest.raises(AssertionError, match="is unreadable"):
        simulate(0, 100, [events.restore_deleted_topic])


@pytest.mark.verify
def test_mutant_that_ignores_holds_is_caught(monkeypatch):
    async def no_holds(*_):
        return []

    monkeypatch.setattr(rounds, "prune_holds", no_holds)
    with pytest.raises(AssertionError, match="is unreadable"):
        simulate(0, 30, [events.copy_outlives_the_kept_checkpoints])
