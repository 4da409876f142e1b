"""Lists the definitions, offsets and Redis strings of a cluster below feature level 8 (before version 0.3).

The entries stay untyped, as decoded from CBOR. Converting them to today's typed entries would add fields that the
cluster's own version cannot restore.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from functools import partial

from plait.client.network.connection import Connection
from plait.tools.backup.directory.files import decode_items
from plait.wire.backup.entries import Entry, topics_of
from plait.wire.backup.operations import Omitted
from plait.wire.errors import BadRequest
from plait.wire.native.requests.backup import (
    MARKER_PREFIX,
    BackupDefinitions,
    BackupOffsets,
    BackupStrings,
    is_restore_marker,
)
from plait.wire.native.responses import Ok


async def list_definitions(connection: Connection) -> tuple[list[object], list[Omitted], bool]:
    """Return the definitions, the partitions that have no majority, and whether strings are listed separately."""
    try:
        response = await connection.request(lambda: BackupDefinitions(with_strings=False), Ok)
        strings_are_separate = True
    except BadRequest:  # version 0.1.0 lacks `with_strings`, and always includes the strings
        response = await connection.request(lambda: BackupDefinitions(), Ok)
        strings_are_separate = False
    definitions = decode_items(response.payload)
    partition_rows = response.fields[0]
    unavailable = [Omitted(*row) for row in partition_rows]
    return definitions, unavailable, strings_are_separate


async def list_pages(
    connection: Connection, kind: type[BackupOffsets | BackupStrings]
) -> AsyncGenerator[object, None]:
    """Yield the entries of all pages.

    The cursor is a `part` (a coordinator of offsets, or a bucket of strings) and the key to continue `after`. Each
    response gives the next cursor, whose `part` is negative at the end.
    """
    part = 0
    after = ""
    while part >= 0:
        response = await connection.request(partial(kind, part, after), Ok)
        part, after = response.fields
        for entry in decode_items(response.payload):
            yield entry


def unfinished_restore(definitions: list[Entry]) -> str:
    """Return the id of the backup that a cluster is being restored from, or ""."""
    for name in topics_of(definitions):
        if is_restore_marker(name):  # a topic that exists only during a restore
            return name.removeprefix(MARKER_PREFIX)
    return ""
