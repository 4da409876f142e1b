"""HTTP routes: /healthz (liveness), /readyz (readiness), /metrics (Prometheus) and an index at /.

A failed health check responds with status 503 and the reasons.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from gateways.http.responses import Response, json_response
from node.monitoring.health import Health
from plait.version import __version__

METRICS_TYPE = "text/plain; version=0.0.4; charset=utf-8"
"""Prometheus' text exposition format."""
METHODS = ("GET", "HEAD")

Scrape = Callable[[], Awaitable[bytes]]


class HttpRoutes:
    """Dispatches requests by path. Also works while the node is starting or stopping."""

    def __init__(self, health: Health, scrape: Scrape) -> None:
        self._health = health
        self._scrape = scrape
        self._handlers: dict[str, Callable[[], Awaitable[Response]]] = {
            "/": self._index,
            "/healthz": self._healthz,
            "/readyz": self._readyz,
            "/metrics": self._metrics,
        }

    async def respond(self, method: str, path: str) -> Response:
        handler = self._handlers.get(path)
        if handler is None:
            return json_response(404, {"error": f"there is no page {path}", "pages": list(self._handlers)})
        if method not in METHODS:
            allowed = ", ".join(METHODS)
            return json_response(405, {"error": f"{method} is not allowed: use {allowed}"}, {"Allow": allowed})
        return await handler()

    async def _index(self) -> Response:
        pages = [path for path in self._handlers if path != "/"]
        return json_response(
            200, {"broker": "plait", "version": __version__, **self._health.details(), "pages": pages}
        )

    async def _healthz(self) -> Response:
        return self._health_response("healthy", self._health.liveness_failures())

    async def _readyz(self) -> Response:
        return self._health_response("ready", self._health.readiness_failures())

    async def _metrics(self) -> Response:
        return Response(200, METRICS_TYPE, await self._scrape())

    def _health_response(self, check: str, reasons: list[str]) -> Response:
        body: dict[str, Any] = {check: not reasons, "reasons": reasons, **self._health.details()}
        return json_response(503 if reasons else 200, body)
