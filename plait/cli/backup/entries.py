"""The requests that list and restore a backup's entries."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from functools import partial
from io import BufferedReader, BytesIO

import cbor2

from plait.cli.backup.directory import Entry, Omitted, read_items
from plait.client.network.connection import Connection
from plait.wire.errors import BadRequest
from plait.wire.native.requests.backup import (
    MARKER_PREFIX,
    BackupDefinitions,
    BackupOffsets,
    BackupStrings,
    RestoreEntry,
    is_restore_marker,
)
from plait.wire.native.responses import Empty, Ok


async def list_definitions(connection: Connection) -> tuple[list[Entry], list[Omitted], bool]:
    """Return the definitions, the partitions that have no majority, and whether strings are listed separately."""
    try:
        response, is_paged = await connection.request(lambda: BackupDefinitions(0, False), Ok), True
    except BadRequest:  # version 0.1.0 has no such field, and its strings fit in the definitions
        response, is_paged = await connection.request(lambda: BackupDefinitions(0), Ok), False
    return _decode(response), [Omitted(*each) for each in response.fields[0]], is_paged


async def list_pages(
    connection: Connection, kind: type[BackupOffsets | BackupStrings]
) -> AsyncGenerator[Entry, None]:
    part, after = 0, ""
    while part >= 0:
        response = await connection.request(partial(kind, 0, part, after), Ok)
        part, after = response.fields
        for entry in _decode(response):
            yield entry


async def restore_entry(connection: Connection, entry: Entry) -> None:
    await connection.request(lambda: RestoreEntry(0), Empty, payload=[cbor2.dumps(entry)])


def unfinished_restore(definitions: list[Entry]) -> str:
    """Return the id of the backup that a cluster is being restored from, or ""."""
    names = (each["name"] for each in definitions if each["type"] == "topic")
    return next((name.removeprefix(MARKER_PREFIX) for name in names if is_restore_marker(name)), "")


def _decode(response: Ok) -> list[Entry]:
    return list(read_items(BufferedReader(BytesIO(response.payload))))
