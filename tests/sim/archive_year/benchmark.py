"""Counts the requests and objects of 100 slow tiered partitions: python -m tests.sim.archive_year.benchmark"""

import argparse
from collections import Counter
from random import Random
from statistics import linear_regression, mean, median

import trio
from msgspec import Struct

from plait.tools.backup.archive.archiver import Archiver
from plait.tools.backup.archive.format import CHECKPOINTS, number_of
from plait.tools.backup.archive.settings import ArchiveSettings
from tests.sim.archive_year.model import CLUSTER_ID, DAY_MS, HOUR_MS, MINUTE_MS, ModelCluster, Partition
from tests.sim.object_store import Objects, SimStore
from tests.sim.run import run_sim

PARTITIONS = 100
RECORD_BYTES = 1_000
PER_HOUR = HOUR_MS // MINUTE_MS
PER_DAY = DAY_MS // MINUTE_MS
REQUESTS_TARGET = 20
REPORT_HOURS = 6
VERBS = ("create", "read", "size", "list", "delete")


class Census(Struct):
    day: float
    per_kept_checkpoint: float
    lasting: int
    """The objects that are older than the oldest checkpoint."""


class Load:
    def __init__(self, cluster, keep_ms, seed):
        self._cluster = cluster
        self._random = Random(seed)
        settings = ArchiveSettings(cluster.url, b"", MINUTE_MS, keep_ms, is_node=True)
        self._archiver = Archiver(cluster, SimStore(cluster.objects), settings, self._random)
        self._problems = []
        self._archiver.on_problem = self._problems.append

    async def write(self):
        """Return the requests of one checkpoint and its upkeep."""
        cluster = self._cluster
        for partition in cluster.partitions.values():
            partition.publish(self._random.randbytes(RECORD_BYTES), cluster.wall_ms())
            if partition.tier.end:  # frees memory, as does forgetting the cuts
                partition.batches[partition.tier.end - 1] = None
        cluster.cuts.clear()
        cluster.objects.requests = Counter()
        await self._archiver.write()
        assert not self._problems, self._problems
        return cluster.objects.requests


def take_census(objects, day):
    kept = objects.page(f"{CLUSTER_ID}/{CHECKPOINTS}", "", len(objects))
    oldest = number_of(min(kept))
    lasting = sum(number_of(path.rpartition("/")[2]) < oldest for path in objects)
    return Census(day, (len(objects) - lasting) / len(kept), lasting)


async def count_start(cluster, keep_ms):
    """Start an archiver on copies of the cluster and the store, so that the running one is not disturbed."""
    other = cluster.fork()
    other.objects = Objects(cluster.objects)
    return await Load(other, keep_ms, seed=1).write()


async def measure(days, keep_ms, local_ms):
    cluster = ModelCluster("s3://simulated", Objects())
    for number in range(PARTITIONS):
        cluster.create(Partition(f"slow-{number}", local_ms))
    load = Load(cluster, keep_ms, seed=0)
    total = round(days * PER_DAY)
    kept = keep_ms // MINUTE_MS
    requests = []
    censuses = []
    for number in range(1, total + 1):
        requests.append(await load.write())
        await trio.sleep(MINUTE_MS / 1_000)
        if number % PER_HOUR == 0 and number >= kept + 2 * PER_HOUR:
            censuses.append(take_census(cluster.objects, number / PER_DAY))
        if number in (kept // 10, kept, total // 10, total):
            start = await count_start(cluster, keep_ms)
            print(f"Requests to start after {number:,} checkpoints: {start.total()} {dict(start)}", flush=True)
        is_report_due = number % (REPORT_HOURS * PER_HOUR) == 0 or number == total
        if is_report_due and len(censuses) > 1:
            print(f"\nObjects after {number / PER_DAY:g} days: {len(cluster.objects):,}")
            print_requests(requests[kept:])
            print_extrapolation(censuses)


def print_requests(requests):
    print("Requests per checkpoint, after the first retention period:")
    for verb in VERBS:
        counts = [each[verb] for each in requests]
        print(f"  {verb}: mean {mean(counts):.2f}, peak {max(counts)}")
    totals = [each.total() for each in requests]
    above = sum(total > REQUESTS_TARGET for total in totals) / len(totals)
    print(f"  all: mean {mean(totals):.2f}, median {median(totals):g}, peak {max(totals)}")
    print(f"  checkpoints with more than {REQUESTS_TARGET}: {above:.1%}")


def print_extrapolation(censuses):
    per_kept = mean(census.per_kept_checkpoint for census in censuses)
    per_day, at_start = linear_regression([each.day for each in censuses], [each.lasting for each in censuses])
    year = per_kept * 7 * PER_DAY + at_start + per_day * 365
    print(f"Objects per kept checkpoint: {per_kept:.2f}; lasting objects per day: {per_day:.1f}")
    print(f"Objects after a year with 7 days kept, extrapolated: {year:,.0f}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--days", type=float, default=2, help="simulated days; each stores 150 MB in memory")
    parser.add_argument("--keep", type=int, default=10, help="hours of checkpoints; under 10 adds merges")
    parser.add_argument("--local", type=int, default=10, help="local retention in minutes")
    options = parser.parse_args()
    if min(options.keep, options.local) < 1 or options.days * 24 < options.keep + 3:
        parser.error("--keep and --local must be positive, and --days must cover --keep plus three hours")
    run_sim(0, lambda _: measure(options.days, options.keep * HOUR_MS, options.local * MINUTE_MS))


if __name__ == "__main__":
    main()
