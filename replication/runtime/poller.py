"""One task that reads all ready sockets and collects finished disk writes, in one turn."""

from __future__ import annotations

import os
import selectors
import time
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import trio

from replication.runtime.environment import Buffer, Stream
from replication.runtime.turn import Stage, Turn

READ_BYTES_MIN = 16 * 1024
"""Minimum size of a socket read. The size adapts to the connection's traffic."""
READ_BYTES_MAX = 256 * 1024
HOLD_S = 0.002
"""Time after which a busy poller lets trio run its timers and other sockets."""
LINGER_S = 0.001
"""How long the poller waits for more input before it returns to trio."""
INLINE_S_MAX = 0.001
"""Work may run on the event loop only while recent runs took less than this on average."""


class Poller:
    """Calls back for readable sockets and finished threads. Its task runs only while there are some to wait for.

    A `dedicated` poller shares the event loop with nothing but its node, so it may block it for LINGER_S.
    """

    def __init__(self, nursery: trio.Nursery, dedicated: bool = False) -> None:
        self.turn = Turn()
        self.trio_waits = 0
        """The number of tasks that wait in trio for a thread or a writable socket. Lingering would delay them."""
        self._nursery = nursery
        self._dedicated = dedicated
        self._selector = selectors.DefaultSelector()
        self._watched = 0  # sockets and threads
        self._running = False
        self._finished: deque[Callable[[], None]] = deque()
        self._work_s = INLINE_S_MAX  # moving average
        self._wake_out, self._wake_in = pipe = os.pipe()
        for descriptor in pipe:
            os.set_blocking(descriptor, False)
            weakref.finalize(self, os.close, descriptor).atexit = False
        self._selector.register(self._wake_out, selectors.EVENT_READ, self._collect_finished)

    def watch(self, descriptor: int, on_readable: Callable[[], None]) -> None:
        self._selector.register(descriptor, selectors.EVENT_READ, on_readable)
        self._add_watched()

    def unwatch(self, descriptor: int) -> None:
        self._selector.unregister(descriptor)
        self._watched -= 1
        if not self._watched:
            self._wake()

    def submit(self, work: Callable[[], None], done: Callable[[Exception | None], None]) -> None:
        """See `Tasks.submit`."""
        if (
            MODE == "inline"
            and self._work_s < INLINE_S_MAX
            and self.turn.defer(Stage.LAST, partial(self._inline, work, done))
        ):
            return
        self._start(work, done)

    def _inline(self, work: Callable[[], None], done: Callable[[Exception | None], None]) -> None:
        done(self._timed(work))

    def _start(self, work: Callable[[], None], done: Callable[[Exception | None], None]) -> None:
        def deliver(result: Any) -> None:
            self._finished.append(partial(done, result.unwrap()))
            self._wake()

        trio.lowlevel.start_thread_soon(partial(self._timed, work), deliver)
        self._add_watched()

    def _timed(self, work: Callable[[], None]) -> Exception | None:
        began_s = time.monotonic()
        try:
            work()
        except Exception as error:  # passed to the caller's callback
            return error
        self._work_s += (time.monotonic() - began_s - self._work_s) / 8
        return None

    def _collect_finished(self) -> None:
        os.read(self._wake_out, 512)
        while self._finished:
            self._watched -= 1
            self._finished.popleft()()

    def _wake(self) -> None:
        with suppress(BlockingIOError):  # a full pipe wakes the poller, too
            os.write(self._wake_in, b"\0")

    def _add_watched(self) -> None:
        self._watched += 1
        if not self._running:
            self._running = True
            self._nursery.start_soon(self._run, name="poller")

    async def _run(self) -> None:
        try:
            with trio.CancelScope(shield=True):  # cancelling the tasks that use the poller ends it
                while self._watched:
                    await trio.lowlevel.wait_readable(self._selector.fileno())
                    self._poll()
        finally:
            self._running = False

    def _poll(self) -> None:
        until_s = time.monotonic() + HOLD_S
        ready = self._selector.select(0)
        while ready:
            with self.turn:
                for key, _ in ready:
                    key.data()
            if not self._dedicated or self.trio_waits or time.monotonic() > until_s:
                return
            if trio.lowlevel.current_statistics().tasks_runnable:
                return
            ready = self._selector.select(LINGER_S)


MODE = os.environ.get("XMODE")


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
