"""The archiver process of `plait serve --archive`. Its standard input is a socket to the broker, so it needs no
login, and it ends with the broker.
"""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from itertools import count
from random import Random
from typing import NoReturn

import trio
from msgspec import msgpack

from plait.archive.archiver import Archiver, ArchiveSettings
from plait.archive.pipe import Pipe
from plait.archive.store import Store
from plait.backup_protocol.operations import Cluster
from plait.wire.errors import PlaitError, from_wire


class _Broker:
    def __init__(self, pipe: Pipe) -> None:
        self._pipe = pipe
        self._numbers = count(1)
        self._waiting: dict[int, trio.MemorySendChannel[tuple[bool, bytearray]]] = {}

    async def call(self, operation: bytes) -> bytearray:
        number = next(self._numbers)
        self._waiting[number], answers = trio.open_memory_channel[tuple[bool, bytearray]](1)
        with trio.CancelScope(shield=True), suppress(trio.BrokenResourceError):  # never half a frame
            await self._pipe.send(number, False, operation)
        is_error, payload = await answers.receive()
        if is_error:
            code, message = msgpack.decode(payload)
            raise from_wire(code, message, {})
        return payload

    async def receive(self) -> NoReturn:
        with suppress(trio.BrokenResourceError):
            while True:
                number, is_error, payload = await self._pipe.receive()
                self._waiting.pop(number).send_nowait((is_error, payload))
        os._exit(0)  # a thread may be in a long upload


async def main() -> None:
    pipe = Pipe(trio.SocketStream(trio.socket.from_stdlib_socket(socket.socket(fileno=0))))
    with suppress(trio.BrokenResourceError):
        settings, broker = msgpack.decode((await pipe.receive())[2], type=ArchiveSettings), _Broker(pipe)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(broker.receive)
            try:
                await Archiver(Cluster(broker.call), Store(settings.url), settings, Random()).follow()
            except PlaitError as error:
                with suppress(trio.BrokenResourceError):
                    await pipe.send(0, True, error.message.encode(errors="replace"))


if __name__ == "__main__":
    trio.run(main)
