"""Chooses the size of a step of background work from the time that earlier steps took.

A write that arrives during a step waits for it, so the step's size bounds the delay. The disk's bandwidth need not
be known. A step also waits for clients' writes and for the steps of the host's other shards, so all shards shrink
their steps until together they fit the budget.
"""

from __future__ import annotations

STEP_BYTES_MAX = 2 << 20
RESTART_NS = 10_000_000_000
"""Interval at which the steps start small again, to measure the latency that does not depend on their size."""
BOOST_MAX = 64


class StepSize:
    """The size at which a step takes a given time longer than the smallest one."""

    def __init__(self, min_bytes: int) -> None:
        self._min_bytes = min_bytes
        self._size_bytes = min_bytes
        self._fastest_ns: int | None = None
        self._restart_ns = 0

    def current_bytes(self, now_ns: int) -> int:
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
        elif 2 * size_bytes >= self._size_bytes:  # a short step says nothing about a full one
            self._size_bytes = min(self._size_bytes * 5 // 4, STEP_BYTES_MAX)


def next_boost(boost: int, copied: int, appended: int) -> int:
    """Return the factor for a follower's steps, given the entries that it `copied` and its leader `appended`."""
    if 4 * copied <= 5 * appended:
        return min(2 * boost, BOOST_MAX)
    if copied > 3 * appended:
        return max(boost // 2, 1)
    return boost
