"""An archiver for a simulated cluster."""

from random import Random

import trio

from plait.cli.common.backups import cluster_of
from plait.tools.backup.archive.archiver import Archiver
from plait.tools.backup.archive.reader import archives_in
from plait.tools.backup.archive.settings import ArchiveSettings
from plait.tools.backup.restore.sources import ArchivedBackup
from tests.sim.object_store import Objects, SimStore

KEEP_S = 10


class Site:
    def __init__(self, client, objects=None):
        self.cluster, self.objects, self.random = cluster_of(client), objects or Objects(), Random(0)
        self.archiver = self.new_archiver()

    def new_archiver(self, skip_unavailable=False):
        settings = ArchiveSettings("s3://simulated", b"", 1_000, KEEP_S * 1_000, skip_unavailable)
        return Archiver(self.cluster, SimStore(self.objects), settings, self.random)

    def texts(self, count, size_bytes=10_000):
        """Each compresses to about `size_bytes`."""
        return [self.random.randbytes(size_bytes).hex() for _ in range(count)]

    async def write(self, after_s=0):
        await trio.sleep(after_s)
        await self.archiver.write()
        (archive,) = await archives_in(SimStore(self.objects), b"")
        return await ArchivedBackup.open(archive, await archive.choose())
