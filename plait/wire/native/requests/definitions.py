"""Requests that import, apply and export definitions (queues, users and so on), and dry runs of others."""

from typing import Annotated

from plait.wire.native.declaration import Request, request
from plait.wire.native.fields import SETTINGS_MAX, texts

DOCUMENT_BYTES_MAX = 32 << 20


@request(220, "IMPORT_DEFINITIONS", has_payload=True)
class ImportDefinitions(Request):
    """Import RabbitMQ's definitions. The payload is its export, compressed with zlib; the response is a report."""

    dry_run: bool
    keep_existing: bool


@request(221, "PREVIEW", read_only=True, has_payload=True)
class PreviewRequest(Request):
    """Ask what another request would do, without running it. The payload is that request's head, as CBOR."""


@request(240, "APPLY_DEFINITIONS", has_payload=True)
class ApplyDefinitions(Request):
    """Make the cluster match a file of definitions, for `plait apply`.

    The payload is the parsed file, and the response's payload is a report. Both are zlib-compressed MessagePack.
    """

    dry_run: bool
    prune: bool
    force: bool


@request(241, "EXPORT_DEFINITIONS", read_only=True)
class ExportDefinitions(Request):
    """Get the cluster's definitions.

    The response's payload is [file, warnings], as zlib-compressed MessagePack.
    """


@request(242, "NOTE_DECLARATION", read_only=True)
class NoteDeclaration(Request):
    """After a reconnect, repeat which settings of a queue, topic or subscription the client has declared.

    `plait apply` guards those settings against changes.
    """

    name: str
    subscription: str
    settings: Annotated[list[str], texts(SETTINGS_MAX)]
