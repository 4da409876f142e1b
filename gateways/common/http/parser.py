"""Incremental parser of HTTP requests, with size limits. It does no I/O."""

from __future__ import annotations

from collections import deque

import httptools

from gateways.common.http.messages import Headers, HttpRequest
from plait.wire import Buffer

HEAD_BYTES_MAX = 64 * 1024
"""Maximum size of a request's target, headers and trailers."""
HEADERS_MAX = 128


class HttpError(Exception):
    """A request that cannot be read. The connection must be closed after the response."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.message = message


class RequestParser:
    """Call `feed`, then take `requests`. After the last of them, `error` is the reason to close, if it is set."""

    def __init__(self, body_bytes_max: int) -> None:
        self.requests: deque[HttpRequest] = deque()
        self.error: HttpError | None = None
        self.mid_request = False
        self.has_head = False
        """Whether the head of any request has arrived."""
        self.expects_continue = False
        """Whether the client waits for "100 Continue" before it sends the current request's body."""
        self.headers: Headers = {}
        """Those of the unfinished request."""
        self._body_bytes_max = body_bytes_max
        self._parser: httptools.HttpRequestParser | None = httptools.HttpRequestParser(self)
        self._request: HttpRequest | None = None
        self._target = b""
        self._body = bytearray()
        self._header_count = self._head_bytes = 0
        self._unreported_bytes = 0
        """Input since the last body data or complete request. httptools may be holding all of it."""

    @property
    def buffered_bytes(self) -> int:
        return self._head_bytes + len(self._body)

    def feed(self, data: Buffer) -> None:
        if self._parser is None:
            return
        self._unreported_bytes += len(data)
        try:
            self._parse(data)
            if self._unreported_bytes > 2 * HEAD_BYTES_MAX:
                raise _head_too_large()
        except HttpError as error:
            self._fail(error)
        except httptools.HttpParserCallbackError as error:
            if not isinstance(error.__context__, HttpError):
                raise
            self._fail(error.__context__)
        except httptools.HttpParserError as error:
            self._fail(HttpError(400, f"the request is not valid HTTP/1.1: {error}"))

    def close(self) -> None:
        """Drop the unfinished request and ignore further input."""
        self._parser = self._request = None
        self._body, self._head_bytes = bytearray(), 0
        self.mid_request = self.expects_continue = False

    def _parse(self, data: Buffer) -> None:
        """Ignore offers to switch protocols, such as h2c. httptools stops at one, so parse that head again."""
        while self._parser is not None:
            try:
                self._parser.feed_data(data)
                return
            except httptools.HttpParserUpgrade as upgrade:
                request, data = self.requests.pop(), memoryview(data)[upgrade.args[0] :]
            lines = b"".join(b"%s: %s\r\n" % each for each in request.headers.items() if each[0] != b"upgrade")
            version = b"1.0" if request.is_http_10 else b"1.1"
            self._parser = httptools.HttpRequestParser(self)
            self._parser.feed_data(b"%s %s HTTP/%s\r\n%s\r\n" % (request.method, request.target, version, lines))

    def _fail(self, error: HttpError) -> None:
        self.error = HttpError(error.status, error.message)  # without the traceback, which holds the input
        self.close()

    # httptools callbacks

    def on_message_begin(self) -> None:
        self.mid_request = True

    def on_url(self, part: bytes) -> None:
        self._target += part
        self._head_bytes += len(part)
        if self._head_bytes > HEAD_BYTES_MAX:
            raise HttpError(414, f"the URL is longer than {HEAD_BYTES_MAX} bytes; send the parameters with POST")

    def on_header(self, name: bytes, value: bytes) -> None:
        self._header_count += 1
        self._head_bytes += len(name) + len(value)
        if self._head_bytes > HEAD_BYTES_MAX or self._header_count > HEADERS_MAX:
            raise _head_too_large()
        if self._request is None:  # trailers are dropped
            name, value, headers = name.lower(), value.strip(b" \t"), self.headers
            headers[name] = headers[name] + b"," + value if name in headers else value

    def on_headers_complete(self) -> None:
        parser, headers = self._parser, self.headers
        assert parser is not None
        method = parser.get_method()
        if method == b"CONNECT":
            raise HttpError(501, "this port is not a proxy; use it as the client's endpoint")
        if headers.get(b"transfer-encoding", b"chunked").lower() != b"chunked":
            raise HttpError(501, "the only supported Transfer-Encoding is chunked")
        if int(headers.get(b"content-length", b"").lstrip(b"0") or 0) > self._body_bytes_max:
            raise self._body_too_large()
        self._request = request = HttpRequest(method, self._target, headers)
        request.keep_alive = parser.should_keep_alive()
        request.is_http_10 = parser.get_http_version() == "1.0"
        self.has_head = True
        self.expects_continue = headers.get(b"expect", b"").lower() == b"100-continue" and not request.is_http_10
        self._unreported_bytes = 0

    def on_body(self, part: bytes) -> None:
        if len(self._body) + len(part) > self._body_bytes_max:
            raise self._body_too_large()
        self._body += part
        self._unreported_bytes = 0

    def on_message_complete(self) -> None:
        request = self._request
        assert request is not None
        request.body = bytes(self._body)
        self.requests.append(request)
        self._request, self._target, self.headers = None, b"", {}
        self._body.clear()
        self._header_count = self._head_bytes = self._unreported_bytes = 0
        self.mid_request = self.expects_continue = False

    def _body_too_large(self) -> HttpError:
        return HttpError(413, f"the request body is larger than {self._body_bytes_max} bytes; send less at once")


def _head_too_large() -> HttpError:
    return HttpError(431, f"the request has more than {HEADERS_MAX} headers or {HEAD_BYTES_MAX} bytes of them")
