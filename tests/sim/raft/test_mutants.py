"""Every mutant applies and is caught. Unlike scripts/mutants, this starts at the seed that last caught it."""

from __future__ import annotations

import warnings
from collections.abc import Callable
from dataclasses import replace
from itertools import chain

import pytest

from replication.raft import follower, leader
from replication.raft.core import RaftCore
from replication.runtime.promise import Promise
from tests.sampling import sampled
from tests.sim.raft import script
from tests.sim.raft.mutants import MUTANTS
from tests.sim.raft.mutants.cli import seed_count
from tests.sim.raft.mutants.first_seeds import FIRST_SEEDS
from tests.sim.raft.mutants.hunt import Hunt, differs, hunt, hunt_nothing, shown_by
from tests.sim.raft.mutants.mutant import Layer, Mutant, edit, on
from tests.sim.raft.mutants.validity import caught, undefined_names
from tests.sim.raft.run import Run
from tests.unit.node.dispatch import test_soft_lease_mutants
from tests.unit.node.state import test_transactions_mutants

SAMPLE = {"log written and not synced", "a delivery counts twice", "delay ignored"}
SAMPLE |= {"joint consensus never left", "learner votes before it has caught up", "stale snapshot installed"}
"""Mutants that scripts/test runs, besides a quarter of the cheap ones."""
CHEAP = [mutant for mutant in MUTANTS if mutant.layer in (Layer.CORES, Layer.SCRIPTS) or mutant.directed]
QUICK = [*CHEAP[::4], *(mutant for mutant in MUTANTS if mutant.name in SAMPLE)]
MUTANTS_LEAST = 40


@pytest.mark.parametrize(
    "mutant",
    [*MUTANTS, *test_soft_lease_mutants.MUTANTS, *test_transactions_mutants.MUTANTS],
    ids=lambda mutant: mutant.name,
)
def test_mutant_still_applies(mutant: Mutant) -> None:
    assert undefined_names(mutant) == []


@pytest.mark.slow
@pytest.mark.parametrize("mutant", sampled(MUTANTS, QUICK), ids=lambda mutant: mutant.name)
def test_mutant_is_caught(mutant: Mutant) -> None:
    known = [FIRST_SEEDS[mutant.name]] if mutant.name in FIRST_SEEDS else []
    hunted = hunt(mutant, chain(known, range(seed_count(mutant.layer))))
    tried = mutant.directed.__name__ if mutant.directed else f"{hunted.seeds} seeds"
    assert not hunted.without, f"{tried} fails without the mutant, too"
    assert hunted.check or shown_by(mutant), hunted.crash or f"it survives {tried}: {mutant.does}"
    if hunted.seed not in (-1, FIRST_SEEDS.get(mutant.name, 0)):
        warnings.warn(f'update first_seeds.py: "{mutant.name}": {hunted.seed:_},', stacklevel=1)


def test_new_seed_is_reported_in_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(globals(), "hunt", lambda mutant, seeds: Hunt(mutant.name, "a check", seed=1_234))
    with pytest.warns(UserWarning, match='update first_seeds.py: "moved": 1_234,'):
        test_mutant_is_caught(Mutant("moved", (), "Nothing.", ()))


@pytest.mark.parametrize(
    ("directed", "message"),
    [
        (lambda: None, "it survives"),
        (lambda: Promise().result(), "fails without the mutant"),
        (lambda: Run(0).run(), "NameError"),
    ],
)
def test_directed_test_must_fail_an_assertion_only_with_its_mutant(
    directed: Callable[[], None], message: str
) -> None:
    with pytest.raises(AssertionError, match=message):
        test_mutant_is_caught(replace(crashing("gone"), directed=directed))


def crashing(expression: str, layer: Layer = Layer.CORES) -> Mutant:
    """A mutant whose leaders evaluate `expression` when they advance the commit index."""
    return Mutant(
        "crashing",
        (),
        "Raises.",
        (edit(leader.advance_commit, ("_durable_index(core, voter)", expression)),),
        layer,
    )


def test_undefined_names_are_found_without_running_the_mutant() -> None:
    assert undefined_names(crashing("old_function(core.old_field)")) == ["old_function", ".old_field"]


@pytest.mark.parametrize("layer", [Layer.CORES, Layer.NODES])
@pytest.mark.parametrize(
    ("expression", "error"),
    [("gone", "NameError"), ("core.gone", "AttributeError"), ("len()", "TypeError"), ("{}[0]", "KeyError")],
)
def test_crash_does_not_count_as_caught(expression: str, error: str, layer: Layer) -> None:
    hunted = hunt(crashing(expression, layer), [0])
    assert not hunted.check
    assert error in hunted.crash


def test_crash_without_a_mutant_is_a_failure() -> None:
    with on(crashing("gone")):
        assert hunt_nothing(Layer.CORES, [0]).check == "NameError"


def test_crash_does_not_count_as_a_scenario_difference() -> None:
    with pytest.raises(NameError):
        differs(crashing("gone"), script.SCENARIOS / "b19_quorum_of_five.txt")


def test_assertion_after_a_logged_crash_does_not_count_as_caught() -> None:
    def check() -> None:
        results: list[int] = []
        promise: Promise[int] = Promise()
        promise.then(lambda done: results.append(done.gone))
        promise.resolve(1)
        assert results

    with pytest.raises(pytest.fail.Exception, match="AttributeError"), caught(Mutant("none", (), "Nothing.", ())):
        check()
    hunted = hunt(Mutant("none", (), "Nothing.", (), directed=check), [])
    assert not hunted.check
    assert "AttributeError" in hunted.crash


def test_mutant_names_are_unique_and_references_to_them_resolve() -> None:
    names = [mutant.name for mutant in MUTANTS]
    assert len(set(names)) == len(names) >= MUTANTS_LEAST
    assert FIRST_SEEDS.keys() <= set(names)
    assert set(names) >= SAMPLE


def test_disabling_a_mutant_restores_the_code() -> None:
    before = Run(3).run().digest
    for mutant in MUTANTS:
        with on(mutant):
            pass
    assert Run(3).run().digest == before


def test_stale_mutant_raises_and_changes_nothing() -> None:
    code = follower.on_append.__code__
    mutant = Mutant(
        "stale",
        (),
        "Edits code that does not exist.",
        (edit(follower.on_append, ("send_durable", "send")), edit(leader.advance_commit, ("no such words", ""))),
    )
    with pytest.raises(ValueError, match="no such words"), on(mutant):
        raise AssertionError("a stale mutant must not be enabled")
    assert follower.on_append.__code__ is code


def test_properties_and_observed_methods_are_mutated_too() -> None:
    with on(Mutant("always", (), "Ready.", (edit(RaftCore.ready, ("self.role is Role.LEADER and", "True or")),))):
        core = Run(0).world.replicas[1].start(0)
        assert core.ready
    assert not core.ready
