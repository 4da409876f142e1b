"""When a node sends a partition's next batch, although earlier ones are still in flight.

A batch costs CPU on every replica, and waiting costs latency. So the gap before the next batch grows with the
number in flight: a quick commit has one batch at a time, and a slow one has enough to keep the link full. A
busy node has longer gaps, because it gains more from larger batches.
"""

from __future__ import annotations

from cluster.admission.limits import IN_FLIGHT_BYTES
from node.locality.cpu import CpuMeter
from node.state.redis.stream import REQUESTS_KEPT
from replication.runtime.environment import NS_PER_MS, Environment

BATCH_RECORDS = 1_000
BATCH_BYTES = 2 << 20
"""Maximum size of a batch. A larger message is sent alone."""
BATCHES_IN_FLIGHT = REQUESTS_KEPT
"""Maximum batches in flight to one partition.

It cannot be higher, because a Redis stream recognizes a retry only among a node's latest REQUESTS_KEPT requests.
"""
GAP_NS = NS_PER_MS
BUSY_GAP_NS = 10 * NS_PER_MS
"""What each batch in flight adds to the gap, on an idle and on a busy node."""
BUSY_PERCENT = 40
"""A node is busy if it uses this much of a core."""
SAMPLE_NS = 200 * NS_PER_MS


class Pipelining:
    def __init__(self, environment: Environment) -> None:
        self._cpu = CpuMeter(environment)
        self._gap_ns = GAP_NS

    def next_batch_ns(self, sizes: list[int], last_sent_ns: int) -> int | None:
        """Return when another batch may be sent, or None if one of those in flight must complete first.

        `sizes` has the bytes of each batch in flight.
        """
        batches = len(sizes)
        if batches >= BATCHES_IN_FLIGHT or sum(sizes) + BATCH_BYTES > IN_FLIGHT_BYTES:
            return None
        if last_sent_ns - self._cpu.sampled_ns >= SAMPLE_NS:
            self._gap_ns = BUSY_GAP_NS if self._cpu.take_percent() >= BUSY_PERCENT else GAP_NS
        return last_sent_ns + batches * self._gap_ns
