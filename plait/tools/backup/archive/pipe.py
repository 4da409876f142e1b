"""The frames between a broker and its child process, which archives or restores."""

from __future__ import annotations

from struct import Struct
from typing import NamedTuple

import trio

from plait.wire import Buffer

NO_REQUEST = 0
"""The `number` of a frame that is neither request nor response: the child's arguments, reports and outcome."""
_HEAD = Struct("<Q?I")
"""A frame's number, its error flag and the size of its payload."""


class Frame(NamedTuple):
    number: int
    """The same in a request and its response."""
    is_error: bool
    """In a frame from the broker, this means that the request has failed.

    In a frame from the child, it means "I have ended", even after a success. The payload is then the error
    message, or empty if the child succeeded.
    """
    payload: bytearray


class Pipe:
    """Both methods raise trio.BrokenResourceError once the other process has ended."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._lock = trio.Lock()

    async def send(self, number: int, is_error: bool, payload: Buffer) -> None:
        async with self._lock:
            await self._stream.send_all(_HEAD.pack(number, is_error, len(payload)) + payload)

    async def receive(self) -> Frame:
        number, is_error, size_bytes = _HEAD.unpack(await self._read(_HEAD.size))
        return Frame(number, is_error, await self._read(size_bytes))

    async def _read(self, size_bytes: int) -> bytearray:
        data = bytearray()
        while len(data) < size_bytes:
            chunk = await self._stream.receive_some(size_bytes - len(data))
            if not chunk:
                raise trio.BrokenResourceError
            data += chunk
        return data
