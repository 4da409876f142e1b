"""Another hash seed or Python gives the same snapshots, and so does an upgrade from any release at any entry."""

import os
import sys
from dataclasses import replace

import pytest

from cluster.model.features import FLOOR, LEVEL_5, LEVEL_7
from tests.compat.processes import CURRENT, RELEASES, extract_release
from tests.sampling import sampled
from tests.snapshots.cases import LOGS
from tests.snapshots.machines import MACHINES
from tests.snapshots.recordings import Replay, generate, generate_below_floor, replay_here, replay_with
from tests.snapshots.twins import compare

RELEASE_LEVELS = dict(zip(RELEASES, [5, 6, 7, 8, 9, 10], strict=True))
SEEDS = int(os.environ.get("PLAIT_SNAPSHOT_SEEDS", "20"))


def check_same_state(kind: str, expected: Replay, found: Replay, what: str) -> None:
    """A snapshot of another release may have other bytes, but must load as the same state."""
    for index, snapshot in expected.snapshots.items():
        original = MACHINES[kind]()
        original.restore(snapshot)
        other = MACHINES[kind]()
        other.restore(found.snapshots[index])
        compare(original, other, f"{what}, after entry {index}")


@pytest.mark.parametrize("seeds", sampled([1, SEEDS], quick=[1]))
def test_another_process_gives_the_same_bytes(seeds, tmp_path, monkeypatch):
    """PLAIT_OTHER_PYTHON may name an interpreter of another version, with other versions of the dependencies."""
    monkeypatch.setenv("PYTHONHASHSEED", str(1 + seeds))
    other = replace(CURRENT, python=os.environ.get("PLAIT_OTHER_PYTHON", sys.executable))
    jobs = [generate(kind, seed) for kind in LOGS for seed in range(seeds)]
    for job, replay in zip(jobs, replay_with(other, jobs, tmp_path), strict=True):
        expected = replay_here(job)
        check_same_state(job.kind, expected, replay, job.kind)
        assert replay == expected, job.kind


@pytest.mark.verify
@pytest.mark.parametrize("kind", LOGS)
@pytest.mark.parametrize("commit", RELEASES)
def test_a_release_and_the_current_code_continue_from_each_others_snapshots(commit, kind, tmp_path):
    level = RELEASE_LEVELS[commit]
    if kind == "strings" and level < LEVEL_7:
        pytest.skip("this release has no state machine for strings")
    release = extract_release(tmp_path, commit)
    if level < FLOOR:
        jobs = generate_below_floor(kind, SEEDS, level, tmp_path / "generator")
    else:
        jobs = [generate(kind, seed, level) for seed in range(SEEDS)]
    expected = [replay_here(job) for job in jobs]
    rollbacks = [job._replace(reloads=replay.snapshots) for job, replay in zip(jobs, expected, strict=True)]
    for what, released_jobs in (("upgrade", jobs), ("rollback", rollbacks)):
        for seed, replay in enumerate(replay_with(release, released_jobs, tmp_path)):
            check_same_state(kind, expected[seed], replay, f"{what} with seed {seed}")
            # 0.1.0 also refuses a declaration that omits a setting of the existing topic. That changes no state.
            if (level, kind) != (LEVEL_5, "catalogue"):
                assert replay.refused == expected[seed].refused, f"{what} with seed {seed}"
