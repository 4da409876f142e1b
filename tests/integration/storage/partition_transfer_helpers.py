"""What test_partition_transfer.py shares with other tests."""

from __future__ import annotations

from plait.cli.backup.partition_transfer import PartitionExport, import_page


def connection_of(client):
    return client._connection


async def read_pages(export):
    pages = []
    while (page := await export.read()) is not None:
        pages.append(page)
    return pages


async def export(client, name, partition=0):
    return [page.data for page in await read_pages(PartitionExport(connection_of(client), name, partition))]


async def load(client, name, pages, partition=0):
    return [await import_page(connection_of(client), name, partition, page) for page in pages]


async def copy(client, source, target, partition=0):
    assert (await load(client, target, await export(client, source, partition), partition))[-1]
