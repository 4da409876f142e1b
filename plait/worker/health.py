"""A worker's health, and the HTTP server that shows it and the metrics."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socketserver import TCPServer
from typing import Any

from plait.wire.addresses import join_address, split_address
from plait.wire.errors import SettingInvalid
from plait.worker.logs import logger
from plait.worker.metrics import exposition, has_prometheus

REQUEST_TIMEOUT_S = 10
CLOSE_POLL_S = 0.1


@dataclass(frozen=True, slots=True)
class Health:
    not_live: list[str]
    """The problems that only a restart ends."""
    not_ready: list[str]
    """Why the worker takes no messages. A restart would not help."""


@contextmanager
def serving_http(address: str | None, health: Callable[[], Health]) -> Iterator[None]:
    """Answer in threads, so that a blocked event loop shows. Raises SettingInvalid."""
    if address is None:
        yield
        return
    try:
        server = _Server(*split_address(address), health)
    except (ValueError, OSError) as error:
        raise SettingInvalid(f"Cannot serve HTTP on {address!r}: {error}. Pass a free HOST:PORT.") from None
    with server:
        threading.Thread(target=server.serve_forever, args=(CLOSE_POLL_S,), name="plait http", daemon=True).start()
        host, port, *_ = server.socket.getsockname()
        logger.info("Serving /healthz, /readyz and /metrics on http://%s", join_address(host, port))
        try:
            yield
        finally:
            server.shutdown()


class _Server(ThreadingHTTPServer):
    def __init__(self, host: str, port: int, health: Callable[[], Health]) -> None:
        self.health = health
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        super().__init__((host, port), _Request)

    def server_bind(self) -> None:
        TCPServer.server_bind(self)  # HTTPServer would also look the host's name up, which can take seconds


class _Request(BaseHTTPRequestHandler):
    server: _Server
    timeout = REQUEST_TIMEOUT_S

    def do_GET(self) -> None:
        path, _, _ = self.path.partition("?")
        if path == "/metrics":
            self._send_metrics()
        elif path in ("/healthz", "/readyz"):
            health = self.server.health()
            reasons = health.not_live + (health.not_ready if path == "/readyz" else [])
            body = json.dumps({"ok": not reasons, "reasons": reasons}).encode()
            self._send(503 if reasons else 200, "application/json", body)
        else:
            self._send(404, "text/plain", b"The paths are /healthz, /readyz and /metrics.\n")

    def log_message(self, format: str, *args: Any) -> None:
        """Probes would fill the log."""

    def _send_metrics(self) -> None:
        if not has_prometheus():
            self._send(501, "text/plain", b"Metrics need prometheus_client. Run: pip install prometheus-client\n")
            return
        self._send(200, *exposition())

    def _send(self, status: int, content_type: str, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
