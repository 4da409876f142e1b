"""A cluster, its archiver and its store. The checker runs after each attempt to write a checkpoint."""

from collections import Counter
from random import Random

import trio

from plait.tools.backup.archive.archiver import Archiver
from plait.tools.backup.archive.errors import Fenced, StoreFailed, WrongHistory
from plait.tools.backup.archive.settings import ArchiveSettings
from tests.sim.archive_year.checker import Checker
from tests.sim.archive_year.model import DAY_MS, HOUR_MS, ModelCluster, Partition
from tests.sim.object_store import Objects, SimStore

INTERVAL_MS = 6 * HOUR_MS
KEEP_MS = 9 * DAY_MS
KEPT = KEEP_MS // INTERVAL_MS
ATTEMPTS_MAX = 20
STORE_FAILURES = 0.002


class World:
    def __init__(self, seed):
        self.random = Random(seed)
        self.cluster = ModelCluster("s3://first", Objects())
        self.untrimmed = Partition("untrimmed", HOUR_MS)
        self.cluster.create(self.untrimmed)
        self.cluster.create(Partition("tiered soon", HOUR_MS))
        self.cluster.create(Partition("tiered late", 2 * DAY_MS))
        self.cluster.create(Partition("untiered", None))
        self.checker = Checker(self.cluster, KEEP_MS)
        self.archiver = self.new_archiver(self.cluster)
        self.originals = {}
        """The objects that an event has taken away or changed. The checker sees these instead."""
        self.counts = Counter()

    def new_archiver(self, cluster, takes_over=False):
        """A takeover is a single checkpoint from the command line. Any other archiver is a node's."""
        if takes_over:
            settings = ArchiveSettings(cluster.url, b"", 0, None, takes_over=True)
        else:
            settings = ArchiveSettings(cluster.url, b"", INTERVAL_MS, KEEP_MS, is_node=True)
        random = Random(self.random.getrandbits(64))
        store = SimStore(cluster.objects, random, STORE_FAILURES, url=cluster.url)
        return Archiver(cluster, store, settings, random)

    def restart(self):
        self.archiver = self.new_archiver(self.cluster)

    def publish(self, cluster, at_least=0):
        for partition in cluster.partitions.values():
            size_max = 100 if partition.name == self.untrimmed.name else 4_000
            for _ in range(at_least + self.random.randrange(3)):
                partition.publish(self.random.randbytes(self.random.randint(8, size_max)), cluster.wall_ms())

    async def advance(self, checkpoints=1):
        for _ in range(checkpoints):
            self.publish(self.cluster)
            self._trim()
            refusal = await self.write(self.archiver)
            assert not refusal, f"the real cluster was refused: {refusal}"

    async def write(self, archiver):
        """Wait for an interval, and write a checkpoint. Return the reason if that was refused."""
        await trio.sleep(INTERVAL_MS / 1_000)
        refusal = await _write_with_retries(archiver)
        self.counts["refusals" if refusal else "checkpoints"] += 1
        await self.checker.check({**self.cluster.objects, **self.originals})
        return refusal

    def _trim(self):
        for partition in self.cluster.partitions.values():
            if partition is not self.untrimmed and self.random.random() < 0.02:
                partition.trim(self.random.randint(partition.start, partition.end))


async def _write_with_retries(archiver):
    for _ in range(ATTEMPTS_MAX):
        try:
            await archiver.write()
        except StoreFailed:
            await trio.sleep(1)
        except (WrongHistory, Fenced) as error:
            return error.message
        else:
            return ""
    raise AssertionError(f"no checkpoint was written in {ATTEMPTS_MAX} attempts")
