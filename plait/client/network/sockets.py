"""TCP streams for asyncio and trio that need fewer event loop iterations per request than anyio's."""

from __future__ import annotations

import asyncio
import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from importlib import import_module
from typing import cast

import anyio
from anyio.abc import SocketAttribute, SocketStream

from plait.client.runtime.event_loop import declare_asyncio

RECEIVE_BYTES_MIN = 16 * 1024
"""Initial size of a connection's receive buffer."""
RECEIVE_BYTES_MAX = 256 * 1024
"""Maximum size of one socket read."""
NEXT_ADDRESS_S = 0.25
"""Delay before also trying a host's next IP address (RFC 8305)."""


class ReceiveBuffer:
    """A reused buffer that grows when a read fills it. A large `recv` would map and unmap memory on each call."""

    def __init__(self) -> None:
        self.view = memoryview(bytearray(RECEIVE_BYTES_MIN))

    def take(self, size_bytes: int) -> bytes:
        data = self.view[:size_bytes].tobytes()
        if size_bytes == len(self.view) < RECEIVE_BYTES_MAX:
            self.view = memoryview(bytearray(2 * size_bytes))
        return data


class AsyncioStream(asyncio.BufferedProtocol):
    """A `Stream` for the handshake, then a `Transport` that works in event loop callbacks and not in tasks."""

    _transport: asyncio.Transport

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._context = copy_context()
        self._context.run(declare_asyncio)
        self._buffer = ReceiveBuffer()
        self._unread: deque[bytes] = deque()
        self._on_data: Callable[[bytes], None] | None = None
        self._outgoing: Callable[[], bytes | None] | None = None
        self._write_scheduled = False
        self._full = False
        self._lost = False
        self._error: Exception | None = None
        self._changed = asyncio.Event()

    @classmethod
    async def connect(cls, host: str, port: int) -> AsyncioStream:
        loop = asyncio.get_running_loop()
        return (await loop.create_connection(cls, host, port, happy_eyeballs_delay=NEXT_ADDRESS_S))[1]

    @property
    def raw_socket(self) -> socket.socket:
        return cast(socket.socket, self._transport.get_extra_info("socket"))

    # Stream

    async def receive(self, max_bytes: int = RECEIVE_BYTES_MAX) -> bytes:
        while not self._unread:
            self._transport.resume_reading()
            await self._wait()
        data = self._unread.popleft()
        if len(data) > max_bytes:
            self._unread.appendleft(data[max_bytes:])
        return data[:max_bytes]

    async def send(self, item: bytes, /) -> None:
        if self._transport.is_closing():
            raise anyio.BrokenResourceError
        self._transport.write(item)
        while self._full:
            await self._wait()

    async def aclose(self) -> None:
        if not self._transport.is_closing() and self._transport.can_write_eof():
            with suppress(OSError):
                self._transport.write_eof()
        self._transport.abort()
        while not self._lost:
            self._changed.clear()
            await self._changed.wait()

    # Transport

    async def run(self, on_data: Callable[[bytes], None], outgoing: Callable[[], bytes | None]) -> None:
        self._on_data, self._outgoing = on_data, outgoing
        try:
            while self._unread:
                on_data(self._unread.popleft())
            self._transport.resume_reading()
            self.write_soon()
            while True:
                await self._wait()
        finally:
            self._on_data = self._outgoing = None

    def write_soon(self) -> None:
        if not self._write_scheduled:
            self._write_scheduled = True
            self._loop.call_soon(self._write, context=self._context)

    # asyncio's callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(0)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer.view

    def buffer_updated(self, nbytes: int) -> None:
        data = self._buffer.take(nbytes)
        if self._on_data is None:
            self._unread.append(data)
            self._transport.pause_reading()
            self._changed.set()
            return
        try:
            self._context.run(self._on_data, data)
        except Exception as error:  # raised by `run`
            self._end(error)

    def pause_writing(self) -> None:
        self._full = True

    def resume_writing(self) -> None:
        self._full = False
        self._changed.set()
        self.write_soon()

    def connection_lost(self, exc: Exception | None) -> None:
        self._lost = True
        self._end(anyio.EndOfStream() if exc is None else anyio.BrokenResourceError())

    def _write(self) -> None:
        try:
            while self._outgoing is not None and not self._full and not self._transport.is_closing():
                data = self._outgoing()
                if data is None:
                    break
                self._transport.write(data)
        except Exception as error:  # raised by `run`
            self._end(error)
        finally:
            self._write_scheduled = False

    def _end(self, error: Exception) -> None:
        self._on_data = self._outgoing = None
        self._error = self._error or error
        self._changed.set()

    async def _wait(self) -> None:
        if self._error is not None:
            raise self._error
        self._changed.clear()
        await self._changed.wait()


class TrioStream:
    """A `Stream` that waits before it reads, and yields in a write only if the socket is full."""

    def __init__(self, stream: SocketStream) -> None:
        self.raw_socket = stream.extra(SocketAttribute.raw_socket)
        self._stream = stream
        self._buffer = ReceiveBuffer()
        self._trio = import_module("trio")

    async def receive(self, max_bytes: int = RECEIVE_BYTES_MAX) -> bytes:
        while True:
            try:
                await self._trio.lowlevel.wait_readable(self.raw_socket)
                size_bytes = self.raw_socket.recv_into(self._buffer.view[:max_bytes])
            except BlockingIOError:
                continue
            except (OSError, self._trio.ClosedResourceError) as error:
                raise anyio.BrokenResourceError from error
            if not size_bytes:
                raise anyio.EndOfStream
            return self._buffer.take(size_bytes)

    async def send(self, item: bytes, /) -> None:
        try:
            sent_bytes = self.raw_socket.send(item)
        except BlockingIOError:
            sent_bytes = 0
        except OSError as error:
            raise anyio.BrokenResourceError from error
        if sent_bytes < len(item):
            await self._stream.send(item[sent_bytes:])

    async def aclose(self) -> None:
        await self._stream.aclose()
