"""Requests that copy a partition for backup and restore: EXPORT_PAGE and IMPORT_PAGE."""

from typing import Annotated

from plait.wire.declaration import Request, request
from plait.wire.fields import U31, U63, text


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
class ImportPage(Request):
    """Import the page in the payload into an empty partition. The response says whether the import is complete."""

    name: str
    partition: Annotated[int, U31]
    hold: bool
    """Whether to only begin the import, so that the partition refuses publishes."""
