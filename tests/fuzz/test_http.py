"""Fuzz the HTTP parser: any input is parsed or rejected, with bounded memory."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from gateways.common.http.messages import split_target
from gateways.common.http.parser import HEADERS_MAX, RequestParser

BODY_BYTES_MAX = 4
LINES = st.sampled_from(
    [
        b"GET / HTTP/1.1\r\n",
        b"HEAD /metrics?x=%00 HTTP/1.0\r\n",
        b"CONNECT a:1 HTTP/1.1\r\n",
        b"OPTIONS * HTTP/1.1\r\n",
        b"Host: x\r\n",
        b"Connection: close\r\n",
        b"Connection: upgrade\r\nUpgrade: websocket\r\n",
        b"Content-Length: 3\r\n",
        b"Content-Length: -1\r\n",
        b"Transfer-Encoding: chunked\r\n",
        b"X: \xff\xfe\r\n",
        b" folded\r\n",
        b"\r\n",
        b"\n",
        b"5\r\nhello\r\n",
    ]
)
PIECES = st.lists(st.one_of(LINES, LINES, LINES, st.binary(max_size=40)), max_size=20)


@given(PIECES, st.integers(1, 64))
def test_arbitrary_bytes_are_parsed_or_rejected(pieces: list[bytes], size: int) -> None:
    data = b"".join(pieces)
    parser = RequestParser(BODY_BYTES_MAX)
    for at in range(0, len(data), size):
        parser.feed(data[at : at + size])
    assert all(len(request.body) <= BODY_BYTES_MAX for request in parser.requests)
    assert all("?" not in split_target(request.target)[0] for request in parser.requests)
    assert len(parser.requests) <= data.count(b"\n")
    assert parser.error is None or (parser.error.message and parser.error.status >= 400)


@given(st.binary(max_size=200))
def test_a_request_that_never_ends_is_refused(filling: bytes) -> None:
    parser = RequestParser(BODY_BYTES_MAX)
    parser.feed(b"GET / HTTP/1.1\r\nHost: x\r\n")
    for _ in range(HEADERS_MAX + 1):
        parser.feed(b"X: " + filling.replace(b"\r", b"").replace(b"\n", b"") + b"\r\n")
    assert parser.error is not None
    assert parser.buffered_bytes == 0
