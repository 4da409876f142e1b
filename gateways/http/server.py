"""The HTTP listener. It must respond when everything else is failing, so it needs no node, disk or quorum."""

from __future__ import annotations

import math
from collections import OrderedDict
from typing import Any, cast

import trio

from gateways.common.connection import Connection
from gateways.common.http.messages import Headers, HttpRequest, HttpResponse, split_target
from gateways.common.http.responses import Refusal, dated, json_response
from gateways.common.http.server import HttpListener
from gateways.common.http.session import HttpSession
from gateways.common.limits import ListenerLimits
from gateways.http.routes import READ_METHODS, TESTING_PREFIX, HttpRoutes
from replication.runtime.environment import Environment, Stream, TlsRequired

CONNECTIONS_MAX = 64
"""Maximum open connections. A new one evicts the least recently used, so that health checks get through."""
BODY_BYTES_MAX = 2 << 20
"""Maximum size of a request body, which fits a message of 1 MiB in base64."""
INPUT_BYTES_MAX = 16 << 20
"""Maximum bytes of unfinished requests on all connections."""
REQUEST_STALL_S = 5.0
"""Silence allowed in the middle of a request. Exceeding it gives status 408."""
RESPONSE_S = 10.0
"""Timeout for building a response, and separately for sending it."""
PROBE_PATHS = ("/healthz", "/readyz")
"""Paths that a TLS port also serves in plaintext, because health checkers have no certificates."""


class HttpGateway(HttpListener):
    protocol = "http"
    logger_name = "plait.gateways.http"
    body_bytes_max = BODY_BYTES_MAX

    def __init__(
        self, env: Environment, routes: HttpRoutes, host: str, port: int, connections_max: int = CONNECTIONS_MAX
    ) -> None:
        # The listener's own connection limit is never reached, because `_serve_until_evicted` evicts first.
        limits = ListenerLimits(
            frame_stall_s=REQUEST_STALL_S, send_stall_s=RESPONSE_S, input_bytes_max=INPUT_BYTES_MAX
        )
        super().__init__(env, host, port, limits)
        self.clients: OrderedDict[int, _Client] = OrderedDict()
        """The open connections by their number, least recently used first."""
        self._clients_max = connections_max
        self._routes = routes
        self._tasks = env.tasks  # not the node's pool, which stops with the node

    async def run(self) -> None:
        await self.run_with_sampler(self._routes.keep_history)

    def new_session(self, connection: Connection) -> HttpSession:
        client = self.clients.get(connection.number)
        if client is None:
            raise trio.ClosedResourceError("the connection was evicted")
        return HttpSession(client, self.limits, connection)

    def on_closed(self, connection: Connection) -> None:
        super().on_closed(connection)
        self.clients.pop(connection.number, None)

    def on_internal_error(self, connection: Connection, error: Exception) -> None:
        self._log.error("connection failed", connection=connection.number, exc_info=error)

    def handle(self, request: HttpRequest) -> None:
        scope = trio.CancelScope()
        if request.method in READ_METHODS:  # a change is completed even if its client leaves
            request.cancel = scope.cancel
        self._tasks.spawn("http request", self._respond, request, scope)

    def refusal(self, status: int, message: str, headers: Headers) -> HttpResponse:
        return dated(json_response(status, {"error": f"{message}; closing the connection"}), self.clock.wall_ms())

    def _serve(self, stream: Stream, nursery: trio.Nursery) -> None:
        nursery.start_soon(self._serve_until_evicted, stream, name="http client")

    async def _serve_until_evicted(self, stream: Stream) -> None:
        """Run a connection in a nursery of its own, so that cancelling the nursery evicts it."""
        async with trio.open_nursery() as nursery:
            lenient = _LenientStream(stream)
            # The base class starts the connection's tasks, and leaves its number in `_last_number`.
            super()._serve(cast(Stream, lenient), nursery)
            self.clients[self._last_number] = _Client(self, self._last_number, lenient, nursery.cancel_scope)
            if len(self.clients) > self._clients_max:
                _, least_recent = self.clients.popitem(last=False)
                least_recent.scope.cancel()

    async def _respond(self, request: HttpRequest, scope: trio.CancelScope) -> None:
        with scope:
            request.respond(dated(await self._build_response(request), self.clock.wall_ms()))

    async def _build_response(self, request: HttpRequest) -> HttpResponse:
        try:
            # The test controls have timeouts of their own.
            is_control = self._routes.testing and request.target.startswith(TESTING_PREFIX)
            with trio.move_on_after(math.inf if is_control else RESPONSE_S):
                return await self._routes.respond(request)
        except Refusal as refusal:
            return refusal.response
        except Exception as error:  # a bug in a handler fails only this request
            self._log.error("page failed", path=split_target(request.target)[0], exc_info=error)
            return Refusal(500, "internal_error", "internal error; see the broker's log").response
        # Only a timeout gets here, because every other path has returned.
        message = f"the request timed out after {RESPONSE_S:g} s"
        if request.method in READ_METHODS:
            return Refusal(503, "timed_out", message).response
        return Refusal(503, "outcome_unknown", f"{message}, and may or may not have taken effect").response


class _LenientStream:
    """A stream that continues in plaintext where a TLS port would refuse the client."""

    def __init__(self, stream: Stream) -> None:
        self.plaintext: TlsRequired | None = None
        """Set if the client sent plaintext to a TLS port. `_Client` then serves only PROBE_PATHS."""
        self._stream = stream

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        try:
            return await self._stream.receive_some(max_bytes)
        except TlsRequired as plaintext:
            # The stream raises this only once. Reading again returns the client's bytes as they are.
            self.plaintext = plaintext
            return await self._stream.receive_some(max_bytes)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


class _Client:
    """One connection's `session.Application`. It applies the rules that close the connection."""

    body_bytes_max = BODY_BYTES_MAX

    def __init__(self, gateway: HttpGateway, number: int, stream: _LenientStream, scope: trio.CancelScope) -> None:
        self.scope = scope
        self._gateway = gateway
        self._number = number
        self._stream = stream

    def handle(self, request: HttpRequest) -> None:
        plaintext = self._stream.plaintext
        host = request.headers.get(b"host")
        if plaintext is not None and split_target(request.target)[0] not in PROBE_PATHS:
            plaintext.report()
            self._refuse(request, "this port requires TLS, so use https://")
        elif not request.is_http_10 and (host is None or b"," in host):  # commas join repeated headers
            self._refuse(request, "an HTTP/1.1 request must have exactly one Host header")
        elif self._number in self._gateway.clients:  # it has not been evicted
            self._gateway.clients.move_to_end(self._number)
            self._gateway.handle(request)

    def refusal(self, status: int, message: str, headers: Headers) -> HttpResponse:
        return self._gateway.refusal(status, message, headers)

    def _refuse(self, request: HttpRequest, message: str) -> None:
        request.keep_alive = False
        request.respond(self.refusal(400, message, request.headers))
