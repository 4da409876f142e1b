"""Chooses the size of a step of background work from the time that earlier steps took.

A write that arrives during a step waits for it, so the step's size bounds the delay. The disk's bandwidth need not
be known. A step also waits for clients' writes and for the steps of other nodes on the same disk. So all nodes on
that disk shrink their steps until together they fit the *budget*: the delay that background work may add to a
write.
"""

from __future__ import annotations

STEP_BYTES_MAX = 2 << 20
RESTART_NS = 10_000_000_000
"""Interval at which the steps start small again, to measure the latency that does not depend on their size."""
BOOST_MAX = 64


class StepSize:
    """Finds the largest size whose step time is at most the fastest recent step's time plus the budget.

    The size shrinks by a quarter after a slower step, and otherwise grows by a quarter.
    """

    def __init__(self, min_bytes: int) -> None:
        self._min_bytes = min_bytes
        self._size_bytes = min_bytes
        self._fastest_ns: int | None = None
        self._restart_ns = 0

    def current_bytes(self, now_ns: int) -> int:
        """Return the size of the next step. Every RESTART_NS, this starts again from the minimum."""
        if now_ns >= self._restart_ns:
            self._restart_ns = now_ns + RESTART_NS
            self._size_bytes = self._min_bytes
            self._fastest_ns = None
        return self._size_bytes

    def record(self, size_bytes: int, took_ns: int, delay_ns: int) -> None:
        """Adjust the size after a step. `delay_ns` is the budget."""
        if self._fastest_ns is None or took_ns < self._fastest_ns:
            self._fastest_ns = took_ns
        if took_ns > self._fastest_ns + delay_ns:
            self._size_bytes = max(self._size_bytes * 3 // 4, self._min_bytes)
        elif 2 * size_bytes >= self._size_bytes:  # grow only if the step used at least half of the allowed size
            self._size_bytes = min(self._size_bytes * 5 // 4, STEP_BYTES_MAX)


def next_boost(boost: int, copied: int, appended: int) -> int:
    """Return the new factor by which a follower's catch-up may exceed the budget.

    In the last interval, the follower has `copied` entries while its leader has `appended` new ones.
    """
    if 4 * copied <= 5 * appended:  # the follower is at most 25% faster than the leader, so it hardly gains
        return min(2 * boost, BOOST_MAX)
    if copied > 3 * appended:
        return max(boost // 2, 1)
    return boost
