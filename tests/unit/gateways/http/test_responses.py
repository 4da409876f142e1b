"""HTTP response encoding, checked with the standard library's parser."""

from __future__ import annotations

import io
from http.client import HTTPResponse
from typing import cast

from gateways.http.responses import Response, encode, http_date, json_response


class _Socket:
    def __init__(self, data: bytes) -> None:
        self._data = data

    def makefile(self, mode: str) -> io.BytesIO:
        return io.BytesIO(self._data)


def read(data: bytes, method: str = "GET") -> HTTPResponse:
    response = HTTPResponse(cast("object", _Socket(data)), method=method)  # type: ignore[arg-type]  # as a socket
    response.begin()
    return response


def test_response_round_trips() -> None:
    found = read(encode(json_response(405, {"a": 1}, {"Allow": "GET"}), 0, keep_alive=True))
    assert (found.status, found.reason, found.read()) == (405, "Method Not Allowed", b'{"a":1}\n')
    assert found.getheader("Allow") == "GET"
    assert found.getheader("Connection") == "keep-alive"
    assert found.getheader("Date") == "Thu, 01 Jan 1970 00:00:00 GMT"


def test_head_has_everything_but_the_body() -> None:
    answer = Response(200, "text/plain", b"hello")
    data = encode(answer, 0, keep_alive=False, with_body=False)
    assert data.endswith(b"\r\n\r\n")
    assert read(data, "HEAD").getheader("Content-Length") == "5"


def test_date_matches_the_rfc_9110_example() -> None:
    assert http_date(784_111_777_999) == "Sun, 06 Nov 1994 08:49:37 GMT"
