"""Whole nodes keep their invariants under seeded faults, deterministically.

This is a fixed sample of seeds. `scripts/verify simulate` runs the full campaign.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from replication.raft import elections
from replication.raft.core import RaftCore
from replication.raft.messages import VoteRequest
from tests.sim.cluster.layers import run_any
from tests.sim.cluster.plan import Plan, draw, shrink
from tests.sim.cluster.runner import Journal, run_batch
from tests.sim.disk import SimDisk
from tests.sim.faults import OperationKind
from tests.sim.pages import Inode
from tests.sim.raft.mutants.validity import crash_in

TRIES = 60
"""Number of seeds within which an injected defect must be found."""
SMALL_FAULTS = 6
"""Maximum number of faults in a shrunk plan."""

would_vote = elections._would_vote


@pytest.mark.slow
@pytest.mark.parametrize(
    ("layer", "seeds"),
    [
        ("queues", [1]),
        ("zones", [2]),
        pytest.param("planned", [0, 1, 2, 3, 4, 5, 6, 7, 8, 9], marks=pytest.mark.verify),
        pytest.param("tiering", [1], marks=pytest.mark.verify),
        pytest.param("zones", [0, 1, 3, 4], marks=pytest.mark.verify),
        pytest.param("fairness", [0, 1, 2], marks=pytest.mark.verify),
        pytest.param("rates", [0, 1, 2], marks=pytest.mark.verify),
        pytest.param("credit", [0, 1, 2], marks=pytest.mark.verify),
        pytest.param("order", [0, 1, 2], marks=pytest.mark.verify),
        pytest.param("jobs", [0, 1, 2], marks=pytest.mark.verify),
        pytest.param("groups", [0, 1, 2], marks=pytest.mark.verify),
        pytest.param("gateways", [0, 1, 2, 3, 28, 46], marks=pytest.mark.verify),
    ],
)
def test_invariants_hold_and_runs_are_deterministic(layer: str, seeds: list[int]) -> None:
    batch = run_batch(layer, seeds, 1, twice=True, progress=lambda _: None)
    assert batch.broken == {}, f"for details, run scripts/simulate --layer {layer} --seed N --shrink"
    assert batch.differing == [], "runs must not depend on the hash seed"
    assert (batch.seeds, batch.runs) == (len(seeds), 2 * len(seeds))


@pytest.mark.verify
def test_campaign_resumes_from_its_journal_and_reruns_failed_or_torn_entries(tmp_path: Path) -> None:
    path, seeds = tmp_path / "journal", range(3)
    journal = Journal(path)
    whole = run_batch("groups", seeds, 1, False, lambda _: None, journal=journal)
    path.write_text(path.read_text()[:-20] + "\n")
    journal.note(replace(journal.passed("groups", seeds)[1], broken=["once"]))
    again = run_batch("groups", seeds, 1, False, lambda _: None, journal=journal)
    assert (again.resumed, again.runs, again.broken, again.digest()) == (1, 3, {}, whole.digest())
    assert journal.passed("queues", seeds) == {}


def sync_nothing(disk: SimDisk, name: str, inode: Inode) -> None:
    """Simulate a disk that reports a sync without syncing."""
    disk.begin(OperationKind.SYNC, name)


def vote_for_any_log(core: RaftCore, now_ns: int, request: VoteRequest) -> bool:
    """Simulate a core that does not check whether the candidate's log is up to date."""
    return would_vote(core, now_ns, replace(request, last_term=core.log.last_term + 1))


def first_broken(layer: str, *kinds: str) -> Plan:
    """Return the first plan with only these faults that violates an invariant."""
    return next(plan for seed in range(TRIES) if run_any(plan := draw(seed, layer, kinds=kinds)).broken)


def is_small_and_told(plan: Plan) -> None:
    """Check that the shrunk plan has few faults and little work, and always fails with the same trace."""
    smaller = shrink(plan, lambda one: bool(run_any(one).broken), tries=80)
    assert len(smaller.faults) <= min(SMALL_FAULTS, len(plan.faults))
    assert smaller.shape.safety_ms <= plan.shape.safety_ms
    again = run_any(Plan.from_json(smaller.to_json()))
    assert again.broken
    assert not crash_in([*again.lines, *again.broken])
    assert again.digest == run_any(smaller).digest
    assert all("\n" not in line for line in again.lines), "one line per event"
    assert sum(" fault " in line for line in again.lines) <= len(smaller.faults)
    assert sum(" BROKEN " in line for line in again.lines) == len(again.broken)


@pytest.mark.verify
def test_skipped_syncs_are_detected_and_the_plan_shrinks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(SimDisk, "sync", sync_nothing)
    is_small_and_told(first_broken("groups", "power cut", "power cut everywhere"))


@pytest.mark.verify
def test_votes_for_stale_logs_are_detected_and_the_plan_shrinks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(elections, "_would_vote", vote_for_any_log)
    is_small_and_told(first_broken("groups", "partition", "kill", "one way", "pause", "lossy", "transfer"))


@pytest.mark.verify
@pytest.mark.parametrize("layer", ["groups", "brokers", "queues"])
def test_seed_prints_a_trace_and_replays_identically(layer: str) -> None:
    first, second = run_any(draw(4, layer), trace=True), run_any(draw(4, layer), trace=True)
    assert list(first.lines) == list(second.lines)
    assert first.digest == second.digest != run_any(draw(5, layer)).digest
