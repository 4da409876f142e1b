"""A source node with an archive, and an empty node with a replica of that archive, in virtual time."""

from contextlib import asynccontextmanager
from dataclasses import replace
from random import Random

import pytest
import trio

import plait
from gateways.native.server import NativeGateway
from node.node import Node, NodeSettings
from plait.cli.common.backups import cluster_of
from plait.client.network.environment import ClientEnvironment
from plait.tools.backup.archive.archiver import Archiver
from plait.tools.backup.archive.reader import StoredBlobs, archives_in
from plait.tools.backup.archive.settings import ArchiveSettings
from plait.tools.backup.restore.choice import When
from plait.tools.backup.restore.restore import Restore
from plait.tools.backup.restore.run import Selection, describe_target, restore_checkpoint
from plait.tools.backup.restore.standby import Follower, promote
from plait.wire.backup.operations import Cluster, PrepareImport
from plait.wire.errors import StorageFull
from tests.integration.simulated_cluster import NATIVE_PORT, ClientStream
from tests.sim.disk import SimDisk
from tests.sim.environment import sim_environment
from tests.sim.network import Internet
from tests.sim.object_store import Objects, SimStore


class Link(Cluster):
    """Can fail operations, and can leave out origins, as version 0.3 does."""

    def __init__(self, client):
        self._cluster = cluster_of(client)
        self.sent = []
        self.fails = lambda operation: False
        self.omits_origins = False

    async def run(self, operation):
        self.sent.append(operation)
        if self.fails(operation):
            raise StorageFull("a node's disk is full")
        if self.omits_origins and isinstance(operation, PrepareImport):
            operation.origin = None
        return await self._cluster.run(operation)

    async def interrupt(self, work, fails):
        self.fails = fails
        with pytest.raises(StorageFull):
            await work
        self.fails = lambda operation: False


class Sites:
    def __init__(self, old, new, node, objects):
        self.old = old
        self.new = new
        self.node = node
        self.link = Link(new)
        self.replica = Objects()
        self.url = "s3://replica"
        self.random = Random(0)
        self.checkpoints = {}
        self.warnings = []
        self.start_archive(objects, "s3://simulated")

    def start_archive(self, objects, url):
        self.objects = objects
        settings = ArchiveSettings(url, b"", 1_000, None)
        self._archiver = Archiver(cluster_of(self.old), SimStore(objects, url=url), settings, self.random)
        self._archiver.on_checkpoint = lambda written: self.checkpoints.update({written.number: written})

    async def write(self, replicates=True):
        """Write a checkpoint, and return the names of its objects, the largest last."""
        before = set(self.objects)
        await trio.sleep(1)
        await self._archiver.write()
        added = sorted(self.objects.keys() - before, key=lambda name: len(self.objects[name]))
        if replicates:
            self.replicate(added)
        return added

    def replicate(self, names):
        self.replica.update({name: self.objects[name] for name in names})

    def remove_checkpoint(self, number):
        del self.replica[f"{self.old.cluster_id}/checkpoints/{number:010}"]

    def text(self, size_bytes=5_000):
        return self.random.randbytes(size_bytes).hex()

    async def archive(self):
        (archive,) = await archives_in(SimStore(self.replica, url=self.url), b"")
        return archive

    async def follower(self, first=None):
        follower = Follower(await self._begin(), await self.archive(), first)
        await follower.start()
        return follower

    async def follow(self, first=None):
        follower = await self.follower(first)
        assert await follower.poll()
        return follower

    async def promote(self, number=None):
        backup = await promote(await self._begin(), await self.archive(), number)
        return backup.checkpoint.number

    async def restore(self, only=None, new_name=None, into=None, **when):
        selection = Selection((only,) if only else (), new_name, into)
        checkpoint, _ = await restore_checkpoint(
            await self._begin(), await self.archive(), selection, When(**when)
        )
        return checkpoint.number

    async def texts(self, name):
        queue = await self.new.queue(name, create=False)
        return [message.text for message in await queue.receive(100, wait_s=0)]

    async def _begin(self):
        restore = Restore(
            self.link, await describe_target(self.link), "", allow_anonymous=False, pause_expiry=True
        )
        self.warnings = restore.warnings
        return restore


@asynccontextmanager
async def one_site(broker):
    """Restores go into the source."""
    async with broker.connect(namespace="") as client:
        yield Sites(client, client, broker.node, broker.objects)


@asynccontextmanager
async def two_sites(broker, shares_archive=False, new_coordinators=None):
    random = Random(1)
    internet = Internet(random)
    network = internet.network("client")

    async def dial(host, port):
        return ClientStream(await network.connect(host, port))

    async with trio.open_nursery() as nursery:
        environment = sim_environment(nursery, 1, SimDisk(random), network=internet.network("new")).environment
        if shares_archive:
            stored = StoredBlobs("s3://simulated", b"", lambda _: SimStore(broker.objects))
            environment = replace(environment, objects=stored)
        node = await Node.open(environment, NodeSettings(coordinators=new_coordinators))
        gateway = NativeGateway(environment, node.broker, "new", NATIVE_PORT)
        await gateway.start()
        nursery.start_soon(gateway.run)
        outside = ClientEnvironment(dial, random, environment.clock.wall_ms)
        async with (
            broker.connect(namespace="") as old,
            plait.connect(f"new:{NATIVE_PORT}", environment=outside) as new,
        ):
            yield Sites(old, new, node, broker.objects)
        nursery.cancel_scope.cancel()


def of_kind(kind, **fields):
    """Return a test for an operation."""
    return lambda operation: (
        isinstance(operation, kind) and all(getattr(operation, name) == value for name, value in fields.items())
    )
