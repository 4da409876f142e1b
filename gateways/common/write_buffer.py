"""Output buffer of one connection. Small buffers are coalesced, and large ones are sent without copying."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

from replication.runtime.environment import Buffer

SEND_BYTES = 256 * 1024
"""Maximum size of one socket write, which must complete within SEND_STALL_S."""
JOIN_BYTES_MAX = 64 * 1024
"""Largest buffer that is merged with others into one write. Copying more would cost more than a system call."""


class WriteBuffer:
    """A queue of buffers with watermarks: `full` turns on above `high_bytes` and off below `low_bytes`.

    `on_first` fires when the queue stops being empty, and `on_full` and `on_drained` when `full` changes.
    Appending never fails, so writers must check `full`.
    """

    __slots__ = ("_buffers", "_high", "_low", "full", "on_drained", "on_first", "on_full", "size_bytes")

    def __init__(
        self,
        high_bytes: int,
        low_bytes: int,
        on_first: Callable[[], None],
        on_full: Callable[[], None],
        on_drained: Callable[[], None],
    ) -> None:
        self._high = high_bytes
        self._low = low_bytes
        self._buffers: deque[Buffer] = deque()
        self.size_bytes = 0
        self.full = False
        self.on_first = on_first
        self.on_full = on_full
        self.on_drained = on_drained

    def append(self, buffers: Sequence[Buffer]) -> None:
        """Queue an encoded frame. The caller must not modify the buffers afterwards."""
        first = not self._buffers
        for buffer in buffers:
            if size := len(buffer):  # `take` uses an empty buffer to mean that the queue is empty
                self._buffers.append(buffer)
                self.size_bytes += size
        if first:
            self.on_first()
        if self.size_bytes > self._high and not self.full:
            self.full = True
            self.on_full()

    def take(self) -> Buffer:
        """Remove and return up to SEND_BYTES, or b"" if the queue is empty."""
        buffers = self._buffers
        if not buffers:
            return b""
        taken: Buffer
        if len(buffers) == 1 or len(buffers[0]) > JOIN_BYTES_MAX:
            taken = self._take_one()
        else:
            taken = self._take_joined()
        self.size_bytes -= len(taken)
        if self.full and self.size_bytes < self._low:
            self.full = False
            self.on_drained()
        return taken

    def _take_one(self) -> Buffer:
        buffer = self._buffers.popleft()
        if len(buffer) <= SEND_BYTES:
            return buffer
        view = memoryview(buffer)
        self._buffers.appendleft(view[SEND_BYTES:])
        return view[:SEND_BYTES]

    def _take_joined(self) -> bytes:
        buffers = self._buffers
        parts: list[Buffer] = []
        remaining = SEND_BYTES
        while buffers and (size := len(buffers[0])) <= JOIN_BYTES_MAX and size <= remaining:
            parts.append(buffers.popleft())
            remaining -= size
        return b"".join(parts)
