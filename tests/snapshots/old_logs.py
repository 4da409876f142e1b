"""Writes generated logs of a feature level below FLOOR, as a pickled list of `Job`s.

It runs in a copy of 0.5.0, whose generators know what each of those levels could write.
"""

import pickle
import sys
from pathlib import Path

from tests.snapshots.recordings import generate

if __name__ == "__main__":
    kind, seeds, level, path = sys.argv[1:]
    jobs = [tuple(generate(kind, seed, int(level))) for seed in range(int(seeds))]
    Path(path).write_bytes(pickle.dumps(jobs))
