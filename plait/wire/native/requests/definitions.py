"""The import of RabbitMQ's definitions, and dry runs of other requests."""

from plait.wire.native.declaration import Request, request


@request(220, "IMPORT_DEFINITIONS", has_payload=True)
class ImportDefinitions(Request):
    """The payload is the export, compressed with zlib. The response is the report of `plait import rabbitmq`."""

    dry_run: bool
    keep_existing: bool


@request(221, "PREVIEW", read_only=True, has_payload=True)
class PreviewRequest(Request):
    """The payload is the head of another request, as CBOR. The response says what that one would do."""
