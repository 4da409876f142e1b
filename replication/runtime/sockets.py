"""TCP streams and listeners whose input the poller reads."""

from __future__ import annotations

import os
from collections.abc import Callable

import trio

from replication.runtime.environment import Buffer, Stream
from replication.runtime.poller import Poller

READ_BYTES_MIN = 16 * 1024
"""Minimum size of a socket read. The size adapts to the connection's traffic."""
READ_BYTES_MAX = 1024 * 1024


class PolledStream(Stream):
    """A TCP connection that the poller can read."""

    def __init__(self, stream: trio.SocketStream, poller: Poller) -> None:
        self.socket = stream.socket
        self._stream = stream
        self._poller = poller
        self._descriptor = stream.socket.fileno()
        self._read_bytes = READ_BYTES_MIN
        self._unsent: Buffer = b""
        self._reader: tuple[trio.lowlevel.Task, Callable[[bytes], bool]] | None = None
        self._result: bool | Exception = False

    def peer_host(self) -> str:
        try:
            return str(self.socket.getpeername()[0])
        except OSError:  # already disconnected
            return ""

    def peer_port(self) -> int:
        try:
            return int(self.socket.getpeername()[1])
        except OSError:
            return 0

    async def receive_each(self, on_data: Callable[[bytes], bool]) -> bool:
        await trio.lowlevel.checkpoint_if_cancelled()
        if self.socket.fileno() < 0:
            raise trio.ClosedResourceError("this stream is closed")
        self._poller.watch(self._descriptor, self._on_readable)
        self._reader = trio.lowlevel.current_task(), on_data
        await trio.lowlevel.wait_task_rescheduled(self._on_cancelled)
        if isinstance(self._result, Exception):
            raise self._result
        return self._result

    def _on_readable(self) -> None:
        if self._reader is None:  # cancelled earlier in this turn
            return
        try:
            data = os.read(self._descriptor, self._read_bytes)
        except BlockingIOError:
            return
        except OSError as error:
            self._end_reading(trio.BrokenResourceError(f"socket connection broken: {error}"))
            return
        self._read_bytes = min(max(2 * len(data), READ_BYTES_MIN), READ_BYTES_MAX)
        try:
            if not data or not self._reader[1](data):
                self._end_reading(len(data) > 0)
        except Exception as error:  # raised in the reading task, not in the poller
            self._end_reading(error)

    def _end_reading(self, result: bool | Exception) -> None:
        if self._reader is not None:
            self._result = result
            trio.lowlevel.reschedule(self._reader[0])
            self._on_cancelled(None)

    def _on_cancelled(self, _: object) -> trio.lowlevel.Abort:
        self._reader = None
        self._poller.unwatch(self._descriptor)
        return trio.lowlevel.Abort.SUCCEEDED

    def send_nowait(self, data: Buffer) -> bool:
        try:
            sent = os.write(self._descriptor, data)
        except OSError:  # `send_all` waits for room, or reports the error
            sent = 0
        if sent == len(data):
            return True
        self._unsent = memoryview(data)[sent:]
        return False

    async def send_all(self, data: Buffer) -> None:
        unsent, self._unsent = self._unsent, b""
        self._poller.trio_waits += 1
        try:
            if unsent:
                await self._stream.send_all(unsent)
            if data or not unsent:
                await self._stream.send_all(data)
        finally:
            self._poller.trio_waits -= 1

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def send_eof(self) -> None:
        await self._stream.send_eof()

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        return await self._stream.receive_some(max_bytes)

    async def aclose(self) -> None:
        self._end_reading(trio.ClosedResourceError("this stream is closed"))
        self._descriptor = -1  # the number may be reused
        await self._stream.aclose()


class PolledListener(trio.abc.Listener[Stream]):
    def __init__(self, listener: trio.SocketListener, poller: Poller) -> None:
        self.socket = listener.socket
        self._listener = listener
        self._poller = poller

    async def accept(self) -> Stream:
        return PolledStream(await self._listener.accept(), self._poller)

    async def aclose(self) -> None:
        await self._listener.aclose()
