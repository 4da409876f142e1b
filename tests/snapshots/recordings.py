"""Generated logs with what the current code makes of them, for comparison with another process."""

from __future__ import annotations

import pickle
import shutil
from pathlib import Path
from random import Random
from typing import NamedTuple

from msgspec.structs import astuple

from cluster.model.features import FEATURES
from tests.compat.processes import Version, extract_paths, extract_release
from tests.snapshots import replayer
from tests.snapshots.cases import ENTRIES, LOGS
from tests.snapshots.machines import MACHINES
from tests.snapshots.replayer import Job

STOPS = 12


class Replay(NamedTuple):
    refused: list[int]
    """The indexes of the entries whose commands were refused."""
    snapshots: dict[int, bytes]
    """By the index of their last entry."""


def generate(kind: str, seed: int, level: int = FEATURES) -> Job:
    machine = MACHINES[kind]()
    entries = []
    for entry in LOGS[kind](machine.state, seed, level).entries(ENTRIES):
        machine.apply(entry)
        entries.append(astuple(entry))
    stops = [*sorted(Random(seed).sample(range(1, len(entries)), STOPS)), len(entries)]
    return Job(kind, entries, stops, reloads={})


def generate_below_floor(kind: str, seeds: int, level: int, folder: Path) -> list[Job]:
    """Generate logs with 0.5.0, the last release to declare the old levels of all commands."""
    folder.mkdir()
    generator = extract_release(folder, "c317a611")
    extract_paths(folder, "c317a611", "tests")
    shutil.copy(Path(__file__).with_name("old_logs.py"), folder / "tests/snapshots")
    generator.run("tests.snapshots.old_logs", kind, seeds, level, folder / "jobs")
    return [Job(*job) for job in pickle.loads((folder / "jobs").read_bytes())]


def replay_here(job: Job) -> Replay:
    return Replay(*replayer.run(job))


def replay_with(version: Version, jobs: list[Job], folder: Path) -> list[Replay]:
    (folder / "jobs").write_bytes(pickle.dumps([tuple(job) for job in jobs]))
    version.run(replayer.__name__, folder / "jobs", folder / "replays")
    return [Replay(*replay) for replay in pickle.loads((folder / "replays").read_bytes())]
