"""The two ends of the socket between a worker and a process of its pool. A message is a length and a pickle."""

from __future__ import annotations

import pickle
import socket
import struct
import threading
from contextlib import suppress
from typing import Any

import anyio

_LENGTH = struct.Struct("!Q")
_READ_BYTES = 1 << 16


def _encode(message: object) -> bytes:
    data = pickle.dumps(message)
    return _LENGTH.pack(len(data)) + data


class _Reader:
    def __init__(self, connected: socket.socket) -> None:
        self._socket = connected
        self._buffer = bytearray()

    def has_message(self) -> bool:
        if len(self._buffer) < _LENGTH.size:
            return False
        length: int = _LENGTH.unpack_from(self._buffer)[0]
        return len(self._buffer) >= _LENGTH.size + length

    def read(self) -> None:
        """Raises EOFError or OSError."""
        data = self._socket.recv(_READ_BYTES)
        if not data:
            raise EOFError
        self._buffer += data

    def take_message(self) -> Any:
        end = _LENGTH.size + _LENGTH.unpack_from(self._buffer)[0]
        data = self._buffer[_LENGTH.size : end]
        del self._buffer[:end]
        return pickle.loads(data)


class BlockingPipe:
    def __init__(self, connected: socket.socket) -> None:
        connected.setblocking(True)  # whatever the application's default timeout
        self._socket = connected
        self._reader = _Reader(connected)
        self._sending = threading.Lock()

    def send(self, message: object) -> None:
        with self._sending:
            self._socket.sendall(_encode(message))

    def receive(self) -> Any:
        while not self._reader.has_message():
            self._reader.read()
        return self._reader.take_message()


class AsyncPipe:
    def __init__(self, connected: socket.socket) -> None:
        connected.setblocking(False)
        self.socket = connected
        self._reader = _Reader(connected)

    async def send(self, message: object) -> None:
        unsent = memoryview(_encode(message))
        while unsent:
            try:
                unsent = unsent[self.socket.send(unsent) :]
            except BlockingIOError:
                await anyio.wait_writable(self.socket)

    async def receive(self) -> Any:
        while not self._reader.has_message():
            await anyio.wait_readable(self.socket)
            with suppress(BlockingIOError):
                self._reader.read()
        return self._reader.take_message()
