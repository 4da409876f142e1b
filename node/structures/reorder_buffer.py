"""Restore the send order of messages from a peer that may arrive out of order.

The sender numbers the messages of a stream from 0. After a failure, it waits until nothing is in flight and starts
a stream with a higher number. Remaining messages of the old stream are refused.
"""

from __future__ import annotations

from typing import Generic, TypeVar

T = TypeVar("T")

BUFFERED_MAX = 1_024
"""Maximum messages buffered while an earlier one is missing. This exceeds a sender's in-flight limit."""

StreamNumber = tuple[int, int]
"""(the sender's incarnation, its stream counter)."""


class ReorderBuffer(Generic[T]):
    """Reorders the latest stream from one sender to one receiver."""

    __slots__ = ("_buffered", "broken", "next", "number")

    def __init__(self) -> None:
        self.number: StreamNumber = (0, 0)
        self.next = 0
        """The sequence number of the next message to release."""
        self.broken = False
        """Whether a message was refused, in which case all later ones are refused too."""
        self._buffered: dict[int, T] = {}

    def begin(self, number: StreamNumber) -> list[T]:
        """Switch to stream `number` if it is newer, and return the messages left over from the old stream."""
        if number <= self.number:
            return []
        leftover, self._buffered = list(self._buffered.values()), {}
        self.number, self.next, self.broken = number, 0, False
        return leftover

    def accepts(self, number: StreamNumber, sequence: int) -> bool:
        """Return whether a message fits in the buffer and is from the current stream, which was not aborted."""
        return number == self.number and not self.broken and self.next <= sequence < self.next + BUFFERED_MAX

    def push(self, sequence: int, message: T) -> list[T]:
        """Buffer an accepted message, and return the messages that are now in order."""
        self._buffered[sequence] = message
        ready: list[T] = []
        while self.next in self._buffered:
            ready.append(self._buffered.pop(self.next))
            self.next += 1
        return ready

    def abort(self) -> list[T]:
        """Mark the stream as broken, and return the buffered messages for the caller to refuse."""
        self.broken = True
        leftover, self._buffered = list(self._buffered.values()), {}
        return leftover
