"""Lets the acks of a busy queue's AMQP consumers wait for the next publish or basic.get, to share its Raft round.

An AMQP ack has no response, and the dispatcher frees its credit at once, so normally nothing waits for it. A
channel that does wait, to run a synchronous method, sends an ack without records, which ends the delay.
"""

from __future__ import annotations

from replication.runtime.environment import NS_PER_MS

ACK_DELAY_NS = 10 * NS_PER_MS
"""The longest delay. A queue is busy while those requests arrive at shorter intervals."""


class AckDelay:
    __slots__ = ("_busy_until_ns", "_requested_ns", "acks", "due_ns")

    def __init__(self) -> None:
        self._requested_ns = -ACK_DELAY_NS
        self._busy_until_ns = 0
        self.acks = 0
        """The number of queued commands that may wait."""
        self.due_ns: int | None = None

    def on_request(self, now_ns: int) -> None:
        if self._requested_ns < now_ns < self._requested_ns + ACK_DELAY_NS:
            self._busy_until_ns = now_ns + ACK_DELAY_NS
        self._requested_ns = now_ns

    def is_busy(self, now_ns: int) -> bool:
        return now_ns < self._busy_until_ns

    def holds(self, queued: int, now_ns: int) -> bool:
        """Return whether all `queued` commands may wait longer. If not, the caller must propose them."""
        if queued == self.acks > 0:
            self.due_ns = self.due_ns or now_ns + ACK_DELAY_NS
            if now_ns < self.due_ns:
                return True
        self.end()
        return False

    def end(self) -> None:
        self.acks, self.due_ns = 0, None
