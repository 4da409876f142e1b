"""Requests that list and restore a backup's definitions and offsets. Their entries travel as the payload."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any

from plait.wire.fields import NAME, U31, Layout, boolean, text
from plait.wire.requests import Request, request

STRINGS_TOPIC = "plait.strings"
"""The internal topic whose one Raft group stores Redis strings from feature level 7."""
MARKER_PREFIX = "restore-in-progress-"
"""With a backup's id, names the topic that exists while that backup is being restored."""
_MARKER = re.compile(MARKER_PREFIX + "[0-9a-f]{16}")


def is_restore_marker(name: str) -> bool:
    return _MARKER.fullmatch(name) is not None


@dataclass(slots=True)
class BackupDefinitions(Request):
    """The response's field lists the partitions without a majority, as [name, partition, nodes that are down]."""

    KIND = 170
    OMIT_LAST_IF = True
    with_strings: bool = True
    """Whether the entries include Redis strings. BackupStrings can list more of them."""


@dataclass(slots=True)
class BackupOffsets(Request):
    """List a page of committed offsets. The response has the next request's fields, with -1 after the last."""

    KIND = 171
    coordinator: int
    after: str


@dataclass(slots=True)
class RestoreEntry(Request):
    KIND = 172


@dataclass(slots=True)
class BackupStrings(Request):
    """List a page of Redis strings. The response has the next request's fields, with -1 after the last."""

    KIND = 173
    bucket: int
    after: str


LAYOUTS: tuple[Layout[Any], ...] = (
    request("BACKUP_DEFINITIONS", BackupDefinitions, boolean),
    request("BACKUP_OFFSETS", BackupOffsets, U31, NAME),
    request("RESTORE_ENTRY", RestoreEntry),
    request("BACKUP_STRINGS", BackupStrings, U31, text(1_024)),
)
