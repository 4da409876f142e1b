"""HTTP server for health checks and metrics, with one task per connection.

The server must respond when everything else is failing, so it needs no node, disk or quorum.
"""

from __future__ import annotations

from collections import OrderedDict

import structlog
import trio

from gateways.http.limits import HttpLimits
from gateways.http.requests import HttpError, Request, RequestReader
from gateways.http.responses import Response, encode, json_response
from gateways.http.routes import HttpRoutes
from replication.runtime.environment import Environment, Stream, TlsRequired

READ_BYTES = 4 * 1024
LINGER_S = 1.0
"""How long a closing connection discards input. Closing with unread bytes would reset the connection, and the
client could miss the response.
"""
LINGER_BYTES_MAX = 1024 * 1024
"""Maximum input that a closing connection reads and discards while it waits for the client to close."""
ACCEPT_BACKOFF_MS = 100
"""Pause after accept() fails, for example for lack of file descriptors."""
PROBE_PATHS = ("/healthz", "/readyz")
"""Paths that a TLS port also serves in plaintext, because health checkers have no certificates."""

_logger = structlog.get_logger("plait.gateways.http")


class HttpGateway:
    """Serves HTTP on one address. Call `start`, then `run` in a task until cancelled."""

    def __init__(
        self, env: Environment, routes: HttpRoutes, host: str, port: int, limits: HttpLimits | None = None
    ) -> None:
        self.limits = limits or HttpLimits()
        self._clock = env.clock
        self._network = env.network
        self._routes = routes
        self._address = (host, port)
        self._listeners: list[trio.abc.Listener[Stream]] = []
        self._connections: OrderedDict[int, trio.CancelScope] = OrderedDict()  # oldest first
        self._last_number = 0
        self._accept_failing = False

    @property
    def connections(self) -> int:
        return len(self._connections)

    async def start(self) -> tuple[str, int]:
        """Listen and return the bound (host, port). Raises OSError."""
        self._listeners.extend(await self._network.listen(*self._address))
        host, port = self._network.address_of(self._listeners[0])
        _logger.info("listening", host=host, port=port)
        return host, port

    async def run(self) -> None:
        try:
            async with trio.open_nursery() as nursery:
                for listener in self._listeners:
                    nursery.start_soon(self._accept, listener, nursery)
        finally:
            with trio.CancelScope(shield=True):  # closing does not block, and every listener must be closed
                for listener in self._listeners:
                    await listener.aclose()

    async def _accept(self, listener: trio.abc.Listener[Stream], nursery: trio.Nursery) -> None:
        while True:
            try:
                stream = await listener.accept()
            except OSError as error:  # out of resources; clients wait in the listen backlog
                if not self._accept_failing:
                    _logger.warning("cannot accept", error=str(error), connections=len(self._connections))
                self._accept_failing = True
                await self._clock.sleep_until(self._clock.monotonic_ns() + ACCEPT_BACKOFF_MS * 1_000_000)
                continue
            self._accept_failing = False
            self._last_number += 1
            scope = self._connections[self._last_number] = trio.CancelScope()
            if len(self._connections) > self.limits.connections_max:
                self._connections.popitem(last=False)[1].cancel()
            nursery.start_soon(self._serve, stream, self._last_number, scope, name="http connection")

    async def _serve(self, stream: trio.abc.Stream, number: int, scope: trio.CancelScope) -> None:
        try:
            with scope:
                try:
                    await self._serve_requests(stream)
                except TlsRequired as plaintext:
                    await self._serve_requests(stream, plaintext)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass  # the client disconnected
        except Exception as error:  # a bug in one connection must not stop the gateway
            _logger.error("connection failed", connection=number, exc_info=error)
        finally:
            self._connections.pop(number, None)
            await trio.aclose_forcefully(stream)

    async def _serve_requests(self, stream: trio.abc.Stream, plaintext: TlsRequired | None = None) -> None:
        """Serve requests until the client disconnects, sends a bad request or times out."""
        reader = RequestReader(self.limits)
        while True:
            try:
                requests = await self._read_requests(stream, reader)
            except HttpError as refusal:
                await self._send_error(stream, refusal)
                return
            for request in requests:
                if plaintext is not None and request.path not in PROBE_PATHS:
                    plaintext.report()
                    await self._send_error(stream, HttpError(400, "this port requires TLS, so use https://"))
                    return
                await self._respond(stream, request)
                if not request.keep_alive:
                    await _linger(stream)
                    return
            if reader.error is not None:
                await self._send_error(stream, reader.error)
                return
            if not requests:
                return

    async def _read_requests(self, stream: trio.abc.Stream, reader: RequestReader) -> list[Request]:
        """Read the next requests. Returns an empty list on EOF or idle timeout. Raises HttpError."""
        limits = self.limits
        if not reader.begun:
            requests, eof = await self._read(stream, reader, limits.idle_s, until_begun=True)
            if requests or eof or not reader.begun:
                return requests
        requests, eof = await self._read(stream, reader, limits.request_s, until_begun=False)
        if not requests and not eof:
            raise HttpError(408, f"the request was not complete within {limits.request_s:g} s")
        return requests

    async def _read(
        self, stream: trio.abc.Stream, reader: RequestReader, limit_s: float, *, until_begun: bool
    ) -> tuple[list[Request], bool]:
        """Return (complete requests, whether the client closed). `until_begun` also stops at a partial request."""
        with trio.move_on_after(limit_s):
            while data := await stream.receive_some(READ_BYTES):
                if requests := reader.feed(data):
                    return requests, False
                if until_begun and reader.begun:
                    return [], False
            return [], True
        return [], False

    async def _respond(self, stream: trio.abc.Stream, request: Request) -> None:
        response: Response | None = None
        try:
            with trio.move_on_after(self.limits.answer_s):
                response = await self._routes.respond(request.method, request.path)
        except Exception as error:  # a bug in a handler fails only this request
            _logger.error("page failed", path=request.path, exc_info=error)
            response = json_response(500, {"error": "internal error; see the broker's log"})
        if response is None:
            response = json_response(503, {"error": f"the request timed out after {self.limits.answer_s:g} s"})
        data = encode(
            response, self._clock.wall_ms(), keep_alive=request.keep_alive, with_body=request.method != "HEAD"
        )
        await self._send(stream, data)

    async def _send_error(self, stream: trio.abc.Stream, refusal: HttpError) -> None:
        response = json_response(refusal.status, {"error": f"{refusal.reason}; closing the connection"})
        await self._send(stream, encode(response, self._clock.wall_ms(), keep_alive=False))
        await _linger(stream)

    async def _send(self, stream: trio.abc.Stream, data: bytes) -> None:
        with trio.move_on_after(self.limits.answer_s) as limit:
            await stream.send_all(data)
        if limit.cancelled_caught:
            raise trio.BrokenResourceError("the client is not reading the response")


async def _linger(stream: trio.abc.Stream) -> None:
    """Half-close the stream and discard input for up to LINGER_S."""
    dropped = 0
    with trio.move_on_after(LINGER_S):
        if isinstance(stream, trio.abc.HalfCloseableStream):
            await stream.send_eof()
        while dropped < LINGER_BYTES_MAX and (data := await stream.receive_some(READ_BYTES)):
            dropped += len(data)
