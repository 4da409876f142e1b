"""Print the Python calls and trio tasks per request."""

import argparse
import tempfile
from pathlib import Path

from tests.calls.cluster import running_cluster
from tests.calls.measure import measure
from tests.calls.paths import PATHS
from tests.tidy.repository import ROOT

parser = argparse.ArgumentParser("python -m tests.calls", description=__doc__)
parser.add_argument("paths", nargs="*", metavar="PATH", help=f"default: all of {', '.join(PATHS)}")
parser.add_argument("--nodes", type=int, choices=(1, 3), default=1)
parser.add_argument("--functions", action="store_true", help="also list the calls of each function")
options = parser.parse_args()
if unknown := set(options.paths) - set(PATHS):
    parser.error(f"unknown paths: {', '.join(sorted(unknown))}")

with tempfile.TemporaryDirectory() as folder, running_cluster(Path(folder), options.nodes) as cluster:
    for name in options.paths or PATHS:
        cost = measure(cluster, PATHS[name])
        total = sum(cost.by_function.values())
        print(f"{name}: {cost.calls:.0f} calls, {total:.0f} with libraries, {cost.tasks:.2f} tasks", flush=True)
        for function, count in sorted(cost.by_function.items()) if options.functions else ():
            if count >= total / 2_000:
                print(f"{count:9.2f} {function.removeprefix(f'{ROOT}/').rpartition('site-packages/')[2]}")
