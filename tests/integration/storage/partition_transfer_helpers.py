"""What test_partition_transfer.py shares with other tests."""

from __future__ import annotations

from secrets import token_hex

from msgspec import msgpack
from msgspec.structs import replace

from plait.cli.common.backups import cluster_of
from plait.tools.backup.archive.cut import batch_pages, open_cut, state_chunks
from plait.tools.backup.directory.parts import pages
from plait.wire.backup.operations import PutPage
from plait.wire.backup.pages import PAGE_FORMAT, PartitionPage


async def export(client, name, partition=0, after_cut=None):
    """Return a partition's pages, as `plait backup` builds them. `after_cut` is awaited before they are read."""
    cluster, is_queue = cluster_of(client), (await client.describe(name)).kind == "queue"
    async with open_cut(cluster, skip_unavailable=False) as cut:
        if after_cut is not None:
            await after_cut()
        (part,) = (
            each for each in cut.parts if (each.kind, each.name, each.partition) == ("messages", name, partition)
        )
        chunks = [chunk async for chunk in state_chunks(cluster, cut, part)]
        snapshot = b"".join(chunk.data for chunk in chunks)
        batches = (page.data async for page in batch_pages(cluster, cut, part, chunks[0].start, chunks[0].end))
        empty = PartitionPage(PAGE_FORMAT, token_hex(16), is_queue, 0, [], len(snapshot), 0, b"")
        return [page async for page in pages(empty, batches, snapshot)]


async def load(client, name, pages, partition=0):
    """Import the pages, and return for each whether the partition is then complete."""
    return [await cluster_of(client).run(PutPage(name, partition, page)) for page in pages]


async def copy(client, source, target, partition=0):
    assert (await load(client, target, await export(client, source, partition), partition))[-1]


async def begin_import(client, name, first_page):
    """Begin an import without storing anything, so that the partition refuses publishes."""
    empty = replace(msgpack.decode(first_page, type=PartitionPage), batches=[], chunk=b"")
    assert await load(client, name, [msgpack.encode(empty)]) == [False]
