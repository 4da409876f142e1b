"""HTTP/1.1 request parser (RFC 9112), without I/O. Keeps only the method and path, and rejects bodies."""

from __future__ import annotations

from dataclasses import dataclass

import httptools

from gateways.http.limits import HttpLimits

VERSIONS = ("1.0", "1.1")


class HttpError(Exception):
    """A malformed or unsupported request. The server responds with `status` and closes the connection."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(reason)
        self.status = status
        self.reason = reason


@dataclass(frozen=True, slots=True)
class Request:
    method: str
    path: str
    """The path without the query string."""
    keep_alive: bool


class RequestReader:
    """Incremental parser for the requests of one connection."""

    def __init__(self, limits: HttpLimits) -> None:
        self._limits = limits
        self._parser = httptools.HttpRequestParser(self)
        self._completed: list[Request] = []
        self._error: HttpError | None = None
        self._upgraded = False
        self.begun = False
        """Whether a request has been partly received."""
        self._head_bytes = 0
        self._reset()

    def feed(self, data: bytes | bytearray | memoryview) -> list[Request]:
        """Parse `data` and return the completed requests. After an HttpError, every later call raises it too."""
        if self._error is not None:
            raise self._error
        if self._upgraded:
            return []  # protocol upgrades are not supported
        self._completed = []
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade:
            self._upgrade()
        except httptools.HttpParserError as error:
            self._reject(400, f"malformed HTTP request: {error}")
        if self.begun:
            self._head_bytes += len(data)
            if self._head_bytes > self._limits.head_bytes_max:
                self._reject(431, f"a request may have at most {self._limits.head_bytes_max} bytes of headers")
        if len(self._completed) > self._limits.pipelined_max:
            self._reject(400, f"at most {self._limits.pipelined_max} requests may be pipelined")
        refusal = self.error
        if refusal is not None and not self._completed:
            raise refusal
        return self._completed

    @property
    def error(self) -> HttpError | None:
        """The parse error, if any. The server first responds to the valid requests that preceded it."""
        return self._error

    # httptools callbacks

    def on_message_begin(self) -> None:
        self._reset()
        self.begun = True

    def on_url(self, url: bytes) -> None:
        self._target += url
        if len(self._target) > self._limits.target_bytes_max:
            self._reject(414, f"a target may have at most {self._limits.target_bytes_max} bytes")

    def on_header(self, name: bytes, value: bytes) -> None:
        name = name.lower()
        if name == b"host":
            self._hosts += 1
        elif name == b"transfer-encoding" or (name == b"content-length" and value.strip() != b"0"):
            self._reject(413, "requests with a body are not supported")

    def on_headers_complete(self) -> None:
        version = self._parser.get_http_version()
        if version not in VERSIONS:
            self._reject(505, f"HTTP/{version} is not supported: use HTTP/1.1")
        elif version == "1.1" and self._hosts != 1:
            self._reject(400, "an HTTP/1.1 request must have exactly one Host header")

    def on_message_complete(self) -> None:
        self.begun = False
        self._head_bytes = 0
        if self._error is None:
            method = self._parser.get_method().decode("latin-1")
            self._completed.append(Request(method, _path(self._target), self._parser.should_keep_alive()))

    def _reset(self) -> None:
        self._target = b""
        self._hosts = 0

    def _reject(self, status: int, reason: str) -> None:
        if self._error is None:
            self._error = HttpError(status, reason)

    def _upgrade(self) -> None:
        """Ignore an Upgrade header: respond in HTTP, then close the connection."""
        self._upgraded = True
        if self._completed:
            last = self._completed[-1]
            self._completed[-1] = Request(last.method, last.path, keep_alive=False)


def _path(target: bytes) -> str:
    """Extract the path from a target in origin or absolute form (RFC 9112, 3.2)."""
    text = target.decode("latin-1")
    if not text.startswith("/") and "://" in text:
        _, slash, rest = text.partition("://")[2].partition("/")
        text = slash + rest or "/"
    return text.partition("?")[0].partition("#")[0]
