"""The requests that list a backup's entries before feature level 8."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from functools import partial

from plait.backup_directory.files import Entry, decode_entries
from plait.backup_protocol.operations import Omitted
from plait.client.network.connection import Connection
from plait.wire.errors import BadRequest
from plait.wire.native.requests.backup import (
    MARKER_PREFIX,
    BackupDefinitions,
    BackupOffsets,
    BackupStrings,
    is_restore_marker,
)
from plait.wire.native.responses import Ok


async def list_definitions(connection: Connection) -> tuple[list[Entry], list[Omitted], bool]:
    """Return the definitions, the partitions that have no majority, and whether strings are listed separately."""
    try:
        response, is_paged = await connection.request(lambda: BackupDefinitions(0, False), Ok), True
    except BadRequest:  # version 0.1.0 has no such field, and its strings fit in the definitions
        response, is_paged = await connection.request(lambda: BackupDefinitions(0), Ok), False
    return decode_entries(response.payload), [Omitted(*each) for each in response.fields[0]], is_paged


async def list_pages(
    connection: Connection, kind: type[BackupOffsets | BackupStrings]
) -> AsyncGenerator[Entry, None]:
    part, after = 0, ""
    while part >= 0:
        response = await connection.request(partial(kind, 0, part, after), Ok)
        part, after = response.fields
        for entry in decode_entries(response.payload):
            yield entry


def unfinished_restore(definitions: list[Entry]) -> str:
    """Return the id of the backup that a cluster is being restored from, or ""."""
    names = (each["name"] for each in definitions if each["type"] == "topic")
    return next((name.removeprefix(MARKER_PREFIX) for name in names if is_restore_marker(name)), "")
