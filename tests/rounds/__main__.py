"""Print the sequential round trips between zones (R) and syncs (S) of each operation."""

import argparse

from structlog.testing import capture_logs

from tests.rounds.measure import measure
from tests.rounds.operations import OPERATIONS

parser = argparse.ArgumentParser("python -m tests.rounds", description=__doc__)
parser.add_argument("names", nargs="*", metavar="OPERATION", help=f"default: all of {', '.join(OPERATIONS)}")
parser.add_argument("--seed", type=int, default=0)
options = parser.parse_args()
if unknown := set(options.names) - set(OPERATIONS):
    parser.error(f"unknown operations: {', '.join(sorted(unknown))}")

with capture_logs():
    counts = measure([OPERATIONS[name] for name in options.names or OPERATIONS], options.seed)
for (name, through), rounds in counts.items():
    cap = OPERATIONS[name].caps[through]
    note = "" if rounds == cap else f" (cap: {cap})"
    print(f"{name:34} {through:7} {rounds}{note}")
