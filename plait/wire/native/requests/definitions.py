"""Imports and files of definitions, and dry runs of other requests."""

from typing import Annotated

from plait.wire.native.declaration import Request, request
from plait.wire.native.fields import SETTINGS_MAX, texts

DOCUMENT_BYTES_MAX = 32 << 20


@request(220, "IMPORT_DEFINITIONS", has_payload=True)
class ImportDefinitions(Request):
    """The payload is the export, compressed with zlib. The response is the report of `plait import rabbitmq`."""

    dry_run: bool
    keep_existing: bool


@request(221, "PREVIEW", read_only=True, has_payload=True)
class PreviewRequest(Request):
    """The payload is the head of another request, as CBOR. The response says what that one would do."""


@request(240, "APPLY_DEFINITIONS", has_payload=True)
class ApplyDefinitions(Request):
    """The payload is the parsed file and the response's is the report, as zlib-compressed MessagePack."""

    dry_run: bool
    prune: bool
    force: bool


@request(241, "EXPORT_DEFINITIONS", read_only=True)
class ExportDefinitions(Request):
    """The response's payload is [file, warnings], encoded in the same way."""


@request(242, "NOTE_DECLARATION", read_only=True)
class NoteDeclaration(Request):
    """Names the settings that the client declared on an earlier connection. Requires FEATURE_DECLARATIONS."""

    name: str
    subscription: str
    settings: Annotated[list[str], texts(SETTINGS_MAX)]
