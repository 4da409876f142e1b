"""HTTP/1.1 response encoding (RFC 9110, RFC 9112), without I/O."""

from __future__ import annotations

from dataclasses import dataclass, field
from email.utils import formatdate
from typing import Any

import msgspec

JSON = "application/json"
REASONS = {
    200: "OK",
    400: "Bad Request",
    404: "Not Found",
    405: "Method Not Allowed",
    408: "Request Timeout",
    413: "Content Too Large",
    414: "URI Too Long",
    431: "Request Header Fields Too Large",
    500: "Internal Server Error",
    503: "Service Unavailable",
    505: "HTTP Version Not Supported",
}


@dataclass(frozen=True, slots=True)
class Response:
    status: int
    content_type: str
    body: bytes
    headers: dict[str, str] = field(default_factory=dict)


def json_response(status: int, value: Any, headers: dict[str, str] | None = None) -> Response:
    return Response(status, JSON, msgspec.json.encode(value) + b"\n", headers or {})


def encode(response: Response, now_ms: int, *, keep_alive: bool, with_body: bool = True) -> bytes:
    """Serialize a response. `now_ms` is wall time. Content-Length is set even if the body is omitted."""
    lines = [
        f"HTTP/1.1 {response.status} {REASONS[response.status]}",
        f"Date: {http_date(now_ms)}",
        f"Content-Type: {response.content_type}",
        f"Content-Length: {len(response.body)}",
        "Cache-Control: no-store",
        "X-Content-Type-Options: nosniff",
        f"Connection: {'keep-alive' if keep_alive else 'close'}",
        *(f"{name}: {value}" for name, value in response.headers.items()),
    ]
    head = "\r\n".join(lines).encode("ascii") + b"\r\n\r\n"
    return head + response.body if with_body else head


def http_date(now_ms: int) -> str:
    """Format wall time as an HTTP date (RFC 9110, 5.6.7): Sun, 06 Nov 1994 08:49:37 GMT."""
    return formatdate(now_ms // 1_000, usegmt=True)
