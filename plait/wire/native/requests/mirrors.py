"""The request of `plait mirror`."""

from plait.wire.native.declaration import Request, request


@request(178, "MIRROR", has_payload=True)
class Mirror(Request):
    """Run the operation in the payload (plait/wire/mirror/). The response's payload is its result."""
