"""JSON responses and the headers that every response has."""

from __future__ import annotations

from email.utils import formatdate
from typing import Any

import msgspec

from gateways.common.http.messages import HttpResponse

CONTENT_SECURITY_POLICY = (
    "default-src 'self'; img-src 'self' data:; object-src 'none'; base-uri 'none'; form-action 'none'; "
    "frame-ancestors 'none'"
)
_COMMON_HEADERS = (
    "Cache-Control: no-store\r\n"
    "X-Content-Type-Options: nosniff\r\n"
    f"Content-Security-Policy: {CONTENT_SECURITY_POLICY}\r\n"
    "X-Frame-Options: DENY\r\n"
    "Cross-Origin-Resource-Policy: same-origin\r\n"
    "Referrer-Policy: same-origin\r\n"
)


class Refusal(Exception):
    """An error response. `headers` are lines that each end in CRLF."""

    def __init__(self, status: int, code: str, message: str, headers: str = "") -> None:
        super().__init__(message)
        self.status, self.code = status, code
        self.response = json_response(status, {"error": message, "code": code}, headers)


def response(status: int, content_type: str, body: bytes, headers: str = "") -> HttpResponse:
    return HttpResponse(status, f"Content-Type: {content_type}\r\n{_COMMON_HEADERS}{headers}".encode(), body)


def json_response(status: int, value: Any, headers: str = "") -> HttpResponse:
    return response(status, "application/json", msgspec.json.encode(value) + b"\n", headers)


def method_not_allowed(method: bytes, allowed: list[str]) -> Refusal:
    methods = ", ".join(allowed)
    message = f"{method.decode()} is not allowed: use {methods}"
    return Refusal(405, "method_not_allowed", message, f"Allow: {methods}\r\n")


def dated(undated: HttpResponse, now_ms: int) -> HttpResponse:
    """Add a Date header. `now_ms` is wall time."""
    date = f"Date: {formatdate(now_ms // 1_000, usegmt=True)}\r\n".encode()
    return HttpResponse(undated.status, date + undated.headers, undated.body)
