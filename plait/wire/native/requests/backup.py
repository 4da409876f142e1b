"""Requests for backup and restore: definitions, offsets and partitions. Their data travels as the payload.

`@request` takes the request's wire number and name. `U31`, `U63` and `text` limit a field's range or length.
"""

import re
from typing import Annotated

from plait.wire.native.declaration import Request, request
from plait.wire.native.fields import U31, U63, text

STRINGS_TOPIC = "plait.strings"
"""The internal topic whose one Raft group stores Redis strings from feature level 7."""
MARKER_PREFIX = "restore-in-progress-"
"""While a backup is being restored, a marker topic exists whose name is this prefix and the id of the backup."""
_MARKER = re.compile(MARKER_PREFIX + "[0-9a-f]{16}")


def is_restore_marker(name: str) -> bool:
    return _MARKER.fullmatch(name) is not None


@request(170, "BACKUP_DEFINITIONS", read_only=True, last_optional=True)
class BackupDefinitions(Request):
    """The response's field lists the partitions without a majority, as [name, partition, nodes that are down]."""

    with_strings: bool = True
    """Whether the entries include Redis strings. BackupStrings can list more of them."""


@request(171, "BACKUP_OFFSETS", read_only=True)
class BackupOffsets(Request):
    """List a page of committed offsets.

    The two fields are a cursor. The response has the next cursor, whose `coordinator` is -1 after the last page.
    """

    coordinator: Annotated[int, U31]
    after: str


@request(172, "RESTORE_ENTRY", has_payload=True)
class RestoreEntry(Request):
    """Restore the backup entry in the payload."""


@request(173, "BACKUP_STRINGS", read_only=True)
class BackupStrings(Request):
    """List a page of Redis strings.

    The two fields are a cursor. The response has the next cursor, whose `bucket` is -1 after the last page.
    """

    bucket: Annotated[int, U31]
    after: Annotated[str, text(1_024)]


@request(175, "EXPORT_PAGE", read_only=True)
class ExportPage(Request):
    """Read one page of a point-in-time copy of a partition.

    The response has the next `offset` and `position`, whether the page is the last, and the number of records in
    the page and in the export. Its payload is the page.
    """

    name: str
    partition: Annotated[int, U31]
    export_id: Annotated[str, text(64)]
    """Chosen at random by the client."""
    offset: Annotated[int, U63]
    position: Annotated[int, U63]
    """With `offset`, the cursor: 0 and 0 begin the export."""


@request(176, "IMPORT_PAGE", has_payload=True)
class PartitionPage(Request):
    """Import the page in the payload into an empty partition. The response says whether the import is complete."""

    name: str
    partition: Annotated[int, U31]
    hold: bool
    """Whether to only begin the import, so that the partition refuses publishes."""


@request(177, "BACKUP", has_payload=True)
class Backup(Request):
    """Run the operation in the payload (plait/wire/backup/). The response's payload is its result."""
