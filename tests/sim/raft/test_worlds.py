"""Raft cores keep their invariants under seeded faults, deterministically.

To run more seeds: python -m tests.sim.raft.seeds --seeds A..B
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sampling import sampled
from tests.sim.raft.seeds import batch, missed

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
SEEDS = 400
"""Number of seeds that scripts/verify runs."""
REPRODUCED_SEEDS = 40
"""Number of seeds that run in two separate processes to check determinism."""


def test_sample_of_seeds_violates_no_invariant() -> None:
    assert batch(range(40)).broken == {}


@pytest.mark.verify
def test_many_seeds_violate_no_invariant_and_reach_rare_states() -> None:
    tally = batch(range(SEEDS))
    assert tally.broken == {}, "for details, run python -m tests.sim.raft.seeds --seeds N --trace"
    assert missed(tally) == [], "the runs must reach every rare state and fault kind"


def digest(hash_seed: str, seeds: int) -> str:
    """Return the digest of the first `seeds` runs, computed in a separate process."""
    program = f"from tests.sim.raft.seeds import batch; print(batch(range({seeds})).digest)"
    done = subprocess.run(
        [sys.executable, "-c", program],
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=True,
    )
    return done.stdout


@pytest.mark.parametrize("seeds", sampled([3, REPRODUCED_SEEDS], [3]))
def test_runs_are_deterministic_across_hash_seeds(seeds: int) -> None:
    assert digest("1", seeds) == digest("2", seeds) != ""
