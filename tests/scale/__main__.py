"""Simulate large clusters, and print what they cost as a Markdown table. Progress goes to standard error."""

import argparse
import logging
import multiprocessing
import sys
import time
from functools import partial

import structlog

from tests.scale.benchmark import measure
from tests.scale.world import simulate


def run(options, size):
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    hosts, shards = map(int, size.split("x"))
    figures = {}

    def report(name, figure):
        figures[name] = f"{figure:,.0f}" if figure >= 10 else f"{figure:.2g}"
        print(f"{time.process_time():5.0f} s  {size}  {name}: {figures[name]}", file=sys.stderr, flush=True)

    scenario = partial(measure, partitions=options.partitions, report=report, with_faults=options.faults)
    simulate(scenario, hosts, shards, seed=options.seed)
    return figures


def main():
    parser = argparse.ArgumentParser("python -m tests.scale", description=__doc__)
    parser.add_argument("sizes", nargs="*", metavar="HOSTSxSHARDS", default=["3x8", "9x8", "9x16", "30x8"])
    parser.add_argument("--partitions", type=int, default=10_000)
    parser.add_argument("--faults", action="store_true", help="also restart every host, and lose a zone")
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    columns = []
    for size in options.sizes:
        with multiprocessing.get_context("fork").Pool(1) as pool:  # a new process, to measure its memory
            columns.append(pool.apply(run, (options, size)))
    print(f"| Hosts x shards | {' | '.join(options.sizes)} |")
    print("|-|" + "-:|" * len(columns))
    for name in columns[0]:
        print(f"| {name} | {' | '.join(each[name] for each in columns)} |")


if __name__ == "__main__":
    main()
