"""The frames between a broker and its archiver process: a request number, an error flag and a payload."""

from __future__ import annotations

from struct import Struct

import trio

from plait.wire import Buffer

_HEAD = Struct("<Q?I")


class Pipe:
    """Both methods raise trio.BrokenResourceError once the other process has ended."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._lock = trio.Lock()

    async def send(self, number: int, is_error: bool, payload: Buffer) -> None:
        async with self._lock:
            await self._stream.send_all(_HEAD.pack(number, is_error, len(payload)) + payload)

    async def receive(self) -> tuple[int, bool, bytearray]:
        number, is_error, size_bytes = _HEAD.unpack(await self._read(_HEAD.size))
        return number, is_error, await self._read(size_bytes)

    async def _read(self, size_bytes: int) -> bytearray:
        data = bytearray()
        while len(data) < size_bytes:
            if not (chunk := await self._stream.receive_some(size_bytes - len(data))):
                raise trio.BrokenResourceError
            data += chunk
        return data
