"""Keeps the publishes of a client that is over its quota until they may run, even if the client leaves.

A publisher without confirms never learns that a message was lost, so none may be dropped here. The commands that
follow a deferred publish on its channel wait too. Other channels go on.
"""

from __future__ import annotations

from collections import Counter, deque

from gateways.amqp import methods
from gateways.amqp.parser import COMMAND_BYTES, Command, Publish
from gateways.common.quota_pause import QuotaPause

Parsed = tuple[int, Command, int]
"""A channel number, a command and its size in bytes."""

IMPATIENT_CLIENT = "py-amqp"
"""Celery's client. Its socket fails, and drops what it holds, if the broker reads nothing for one second."""
OVERFLOW_BYTES_PER_TICK = 1024 * 1024
"""Bytes that such a client may publish beyond its quota, per tick of the connection's timer.

A connection stops reading when its buffer of deferred commands is full. This allowance makes room in the buffer.
"""


class Throttle:
    """The deferred commands of one connection."""

    __slots__ = ("_by_channel", "_pause", "overflow_bytes")

    def __init__(self, pause: QuotaPause[Parsed]) -> None:
        self._pause = pause
        self._by_channel: Counter[int] = Counter()
        """The number of deferred commands, by channel number."""
        self.overflow_bytes: float = 0
        """Bytes of deferred commands that may run in spite of the pause. The connection sets this allowance."""

    def next(self, received: deque[Parsed]) -> Parsed | None:
        """Return the next command that may run, and defer those of `received` that must wait."""
        pause = self._pause
        # Deferred commands go first, once the pause has ended (`until_ns` is then 0) or an allowance is left.
        if pause.deferred and (not pause.until_ns or self.overflow_bytes > 0):
            parsed = pause.pop()
            number, _, size_bytes = parsed
            self._by_channel[number] -= 1
            if pause.deferred:
                self.overflow_bytes = max(0, self.overflow_bytes - size_bytes)
            else:
                self.overflow_bytes = 0  # an unused allowance is not saved for later
            return parsed
        while received:
            parsed = received.popleft()
            number, command, size_bytes = parsed
            if type(command) is Publish:
                waits = bool(pause.until_ns)
            elif type(command) is methods.ConnectionClose and pause.deferred:
                waits = True  # closing now would lose the deferred publishes
            else:  # keep the order of the channel's commands
                waits = self._by_channel[number] > 0
            if not waits:
                return parsed
            self._by_channel[number] += 1
            pause.defer(parsed, size_bytes - COMMAND_BYTES)  # the pause adds its own overhead per command
        return None
