"""Requests that list and restore a backup's definitions and offsets. Their entries travel as the payload."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from plait.wire.fields import NAME, U31, Layout
from plait.wire.requests import Request, request


@dataclass(slots=True)
class BackupDefinitions(Request):
    KIND = 170


@dataclass(slots=True)
class BackupOffsets(Request):
    """List a page of committed offsets. The response has the next request's fields, with -1 after the last."""

    KIND = 171
    coordinator: int
    after: str


@dataclass(slots=True)
class RestoreEntry(Request):
    KIND = 172


LAYOUTS: tuple[Layout[Any], ...] = (
    request("BACKUP_DEFINITIONS", BackupDefinitions),
    request("BACKUP_OFFSETS", BackupOffsets, U31, NAME),
    request("RESTORE_ENTRY", RestoreEntry),
)
