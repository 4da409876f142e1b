"""The archiver process of `plait serve --archive`. Its standard input is a socket to the broker, so it needs no
login, and it ends with the broker.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import count
from random import Random
from typing import NoReturn

import trio
from msgspec import msgpack

from plait.tools.backup.archive.archiver import Archiver
from plait.tools.backup.archive.pipe import NO_REQUEST, Frame, Pipe
from plait.tools.backup.archive.settings import ArchiveSettings
from plait.tools.backup.archive.store import Store
from plait.wire.backup.operations import Cluster
from plait.wire.errors import PlaitError, from_wire


class _Broker:
    """Sends operations over the pipe, and matches the responses to them."""

    def __init__(self, pipe: Pipe) -> None:
        self._pipe = pipe
        self._numbers = count(1)
        self._waiting: dict[int, trio.MemorySendChannel[Frame]] = {}
        """For each request number, the channel on which its caller waits for the response."""

    async def call(self, operation: bytes) -> bytearray:
        number = next(self._numbers)
        sender, answers = trio.open_memory_channel[Frame](1)
        self._waiting[number] = sender
        # Shielded, because a cancellation could leave half a frame in the pipe.
        with trio.CancelScope(shield=True), suppress(trio.BrokenResourceError):
            await self._pipe.send(number, is_error=False, payload=operation)
        response = await answers.receive()
        if response.is_error:
            code, message = msgpack.decode(response.payload)
            raise from_wire(code, message, {})
        return response.payload

    async def receive(self) -> NoReturn:
        """Pass each response to its caller. End the process when the broker closes the pipe."""
        with suppress(trio.BrokenResourceError):
            while True:
                response = await self._pipe.receive()
                self._waiting.pop(response.number).send_nowait(response)
        os._exit(0)  # does not wait for threads, one of which may be in a long upload


async def run_child(work: Callable[[Cluster, Pipe, bytearray], Awaitable[None]]) -> None:
    """Run `work` with the arguments in the broker's first frame.

    A frame that is neither a request nor a response has the number NO_REQUEST. The child's last frame is one of
    those. It always has `is_error` set, and its payload is the error message, or empty if `work` succeeded. The
    process ends when the broker then closes the pipe.
    """
    pipe = Pipe(trio.SocketStream(trio.socket.from_stdlib_socket(socket.socket(fileno=0))))
    with suppress(trio.BrokenResourceError):
        arguments = (await pipe.receive()).payload
        broker = _Broker(pipe)
        failure = ""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(broker.receive)
            try:
                await work(Cluster(broker.call), pipe, arguments)
            except PlaitError as error:
                failure = error.message
            with suppress(trio.BrokenResourceError):
                await pipe.send(NO_REQUEST, is_error=True, payload=failure.encode(errors="replace"))


async def _archive(cluster: Cluster, pipe: Pipe, arguments: bytearray) -> None:
    async def report_busy(is_busy: bool) -> None:
        with suppress(trio.BrokenResourceError):
            await pipe.send(NO_REQUEST, is_error=False, payload=msgpack.encode(is_busy))

    settings = msgpack.decode(arguments, type=ArchiveSettings)
    archiver = Archiver(cluster, Store(settings.url), settings, Random())
    archiver.on_busy = report_busy
    await archiver.follow()


if __name__ == "__main__":
    trio.run(run_child, _archive)
