"""The wire encodings of RPCs. A message between nodes is a list of header fields and a payload.

The methods that encode return such a (header, payload buffers) pair, whose type is `Response` even for a request.
In the methods that decode, `kind` is the class of the request or the type of the result.
"""

from __future__ import annotations

from typing import Any, Literal

import cbor2
from msgspec import Struct, msgpack
from msgspec.structs import astuple

from plait.wire.native.frames import decode_plain, encode_plain
from replication.peers.channels import Response


class MessagePack:
    """The request and the result as MessagePack payloads, decoded by their annotations. Use it for new RPCs."""

    def encode_request(self, request: Any) -> Response:
        return [], [msgpack.encode(request)]

    def decode_request(self, kind: Any, header: list[Any], payload: memoryview) -> Any:
        return msgpack.decode(payload, type=kind)

    def encode_result(self, result: Any) -> Response:
        return [], [msgpack.encode(result)]

    def decode_result(self, kind: Any, header: list[Any], payload: memoryview) -> Any:
        return msgpack.decode(payload, type=kind)


class Cbor:
    """The request's fields and the result as CBOR payloads, which can hold the 128-bit IDs of Redis streams."""

    def encode_request(self, request: Any) -> Response:
        return [], [cbor2.dumps(astuple(request))]

    def decode_request(self, kind: Any, header: list[Any], payload: memoryview) -> Any:
        return kind(*cbor2.loads(bytes(payload)))

    def encode_result(self, result: Any) -> Response:
        return [], [cbor2.dumps(result)]

    def decode_result(self, kind: Any, header: list[Any], payload: memoryview) -> Any:
        return _rebuild(kind, cbor2.loads(bytes(payload)))


class Header(Struct, frozen=True):
    """Sends the request's fields, in order, as the header. The options cover the layouts of released RPCs."""

    payload: str = ""
    """The name of a field to send as the payload instead, if any. It must hold a list of values or of pairs."""
    omits_default: bool = False
    """Whether the last field is left out if it has its default."""
    result: Literal["payload", "header", "empty"] = "payload"
    """Where the response carries the result."""

    def encode_request(self, request: Any) -> Response:
        header = [getattr(request, name) for name in request.__struct_fields__ if name != self.payload]
        if self.omits_default and header[-1] == request.__struct_defaults__[-1]:
            header.pop()
        if not self.payload:
            return header, ()
        return header, [encode_plain([_as_list(item) for item in getattr(request, self.payload)])]

    def decode_request(self, kind: Any, header: list[Any], payload: memoryview) -> Any:
        if not self.payload:
            return kind(*header)
        at = kind.__struct_fields__.index(self.payload)  # where the payload's field belongs among the others
        items = [tuple(item) if isinstance(item, list) else item for item in decode_plain(bytes(payload))]
        return kind(*header[:at], items, *header[at:])

    def encode_result(self, result: Any) -> Response:
        if self.result == "payload":
            return [], [encode_plain(_as_list(result))]
        if self.result == "header":
            return [result], ()
        return [], ()

    def decode_result(self, kind: Any, header: list[Any], payload: memoryview) -> Any:
        if self.result == "payload":
            return _rebuild(kind, decode_plain(bytes(payload)))
        return header[0] if self.result == "header" else None


Encoding = MessagePack | Cbor | Header
MESSAGE_PACK = MessagePack()
CBOR = Cbor()
HEADER = Header()
HEADER_NO_RESULT = Header(result="empty")


def _as_list(value: Any) -> Any:
    return list(value) if isinstance(value, tuple) else value


def _rebuild(kind: Any, plain: Any) -> Any:
    """Rebuild a result that is a named tuple."""
    return kind(*plain) if hasattr(kind, "_fields") else plain
