"""HTTP requests and responses."""

from __future__ import annotations

from collections.abc import Callable
from http import HTTPStatus

from msgspec import Struct

Headers = dict[bytes, bytes]
"""Values by lower-case name. Those of a repeated header are joined by commas, in order."""

_STATUS_LINES = {status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n".encode() for status in HTTPStatus}


class HttpResponse(Struct):
    status: int
    headers: bytes
    """Header lines that each end in CRLF, without Content-Length and Connection."""
    body: bytes

    def encode_head(self, connection: bytes) -> bytes:
        """`connection` is a Connection header line, or empty."""
        status_line = _STATUS_LINES[self.status]
        return b"%s%s%sContent-Length: %d\r\n\r\n" % (status_line, self.headers, connection, len(self.body))


class HttpRequest:
    """A complete request, from the start of its handler until its response."""

    __slots__ = (
        "body",
        "cancel",
        "headers",
        "is_http_10",
        "keep_alive",
        "long_poll",
        "method",
        "peer_host",
        "respond",
        "target",
        "user",
    )

    peer_host: str
    respond: Callable[[HttpResponse], None]
    """Sends the response. Call it once, from any task. It does nothing after the client has left."""

    def __init__(self, method: bytes, target: bytes, headers: Headers) -> None:
        self.method = method
        self.target = target
        """The path and query as the client sent them, without decoding."""
        self.headers = headers
        self.body = b""
        self.user = ""
        """Set by the handler once the request is authenticated."""
        self.keep_alive = True
        self.is_http_10 = False
        self.cancel: Callable[[], None] | None = None
        """Set by the handler, and called if the connection closes before the response."""
        self.long_poll = False
        """Set by the handler if a shutdown should cancel the request instead of waiting for it."""


def split_target(target: bytes) -> tuple[str, str]:
    """Return the undecoded path and query of a target in origin or absolute form (RFC 9112, 3.2)."""
    text = target.decode("latin-1")
    if not text.startswith("/") and "://" in text:
        _, slash, rest = text.partition("://")[2].partition("/")
        text = slash + rest or "/"
    path, _, query = text.partition("#")[0].partition("?")
    return path, query
