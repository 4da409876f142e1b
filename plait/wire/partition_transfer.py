"""Requests that copy a partition for backup and restore: EXPORT_PAGE and IMPORT_PAGE."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from plait.wire.fields import NAME, U31, U63, Layout, boolean, text
from plait.wire.requests import Request, request

EXPORT_PAGE = 175
IMPORT_PAGE = 176


@dataclass(slots=True)
class ExportPage(Request):
    """Read one page of a point-in-time copy of a partition.

    The response has the next `offset` and `position`, whether the page is the last, and the number of records in
    the page and in the export. Its payload is the page.
    """

    KIND = EXPORT_PAGE
    name: str
    partition: int
    export_id: str
    """Chosen at random by the client."""
    offset: int
    position: int
    """With `offset`, the cursor: 0 and 0 begin the export."""


@dataclass(slots=True)
class ImportPage(Request):
    """Import the page in the payload into an empty partition. The response says whether the import is complete."""

    KIND = IMPORT_PAGE
    name: str
    partition: int
    hold: bool
    """Whether to only begin the import, so that the partition refuses publishes."""


LAYOUTS: tuple[Layout[Any], ...] = (
    request("EXPORT_PAGE", ExportPage, NAME, U31, text(64), U63, U63),
    request("IMPORT_PAGE", ImportPage, NAME, U31, boolean),
)
