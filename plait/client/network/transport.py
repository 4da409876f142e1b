"""Moves bytes between a connected stream and the client's protocol callbacks."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

import anyio

from plait.client.network.environment import Stream
from plait.client.network.sockets import RECEIVE_BYTES_MAX, AsyncioStream
from plait.client.network.tls import TlsStream
from plait.client.runtime.event_loop import Event, new_event
from plait.wire.errors import PlaitError

ENDED = (anyio.EndOfStream, anyio.BrokenResourceError, anyio.ClosedResourceError, PlaitError)
"""The errors that end one connection but not the client."""


class Transport(Protocol):
    async def run(self, on_data: Callable[[bytes], None], outgoing: Callable[[], bytes | None]) -> None:
        """Pass received bytes to `on_data` and write what `outgoing` returns, until the connection ends.

        Raises the cause: one of `ENDED`, or a callback's exception. `outgoing` is not called while the socket is
        full, so batches grow meanwhile.
        """

    def write_soon(self) -> None:
        """Call `outgoing` in the next event loop iteration, so that the requests of this one share a write."""

    async def send(self, item: bytes, /) -> None:
        """Write last bytes after `run` was cancelled, unless they would follow a partial frame."""


def transport_for(stream: Stream) -> Transport:
    if isinstance(stream, TlsStream):
        return TlsTransport(stream)
    return stream if isinstance(stream, AsyncioStream) else TaskTransport(stream)


class TlsTransport:
    """Encrypts and decrypts in the callbacks of the underlying stream's transport."""

    def __init__(self, stream: TlsStream) -> None:
        self._stream = stream
        self._inner = transport_for(stream.inner)

    async def run(self, on_data: Callable[[bytes], None], outgoing: Callable[[], bytes | None]) -> None:
        def encrypted() -> bytes | None:
            data = outgoing()
            return None if data is None else self._stream.encrypt(data)

        await self._inner.run(lambda records: on_data(self._stream.decrypt(records)), encrypted)

    def write_soon(self) -> None:
        self._inner.write_soon()

    async def send(self, item: bytes, /) -> None:
        await self._inner.send(self._stream.encrypt(item))


class TaskTransport:
    """Serves any stream with a reader task and a writer task."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._wake: Event | None = None
        self._sending = False
        self._error: Exception | None = None

    async def run(self, on_data: Callable[[bytes], None], outgoing: Callable[[], bytes | None]) -> None:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._write, outgoing, tasks.cancel_scope, name="plait client writer")
            try:
                while True:
                    on_data(await self._stream.receive(RECEIVE_BYTES_MAX))
            except ENDED as error:
                self._error = error
                tasks.cancel_scope.cancel()
        assert self._error is not None, "only an error ends the tasks"
        raise self._error

    def write_soon(self) -> None:
        if self._wake is not None:
            wake, self._wake = self._wake, None
            wake.set()

    async def send(self, item: bytes, /) -> None:
        if not self._sending:
            await self._stream.send(item)

    async def _write(self, outgoing: Callable[[], bytes | None], scope: anyio.CancelScope) -> None:
        try:
            while True:
                while (data := outgoing()) is not None:
                    self._sending = True
                    await self._stream.send(data)
                    self._sending = False
                self._wake = new_event()
                await self._wake.wait()
        except (anyio.BrokenResourceError, anyio.ClosedResourceError) as error:
            self._error = error
            scope.cancel()
