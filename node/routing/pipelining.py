"""When a node sends a partition's next batch, although earlier ones are still in flight.

A batch costs CPU on every replica, and waiting costs latency. So the gap before the next batch grows with the
number in flight: a quick commit has one batch at a time, and a slow one has enough to keep the link full.
"""

from __future__ import annotations

from cluster.admission.limits import IN_FLIGHT_BYTES
from node.state.redis.stream import REQUESTS_KEPT
from replication.runtime.environment import NS_PER_MS

BATCH_RECORDS = 1_000
BATCH_BYTES = 2 << 20
"""Maximum size of a batch. A larger message is sent alone."""
BATCHES_IN_FLIGHT = REQUESTS_KEPT
GAP_NS = NS_PER_MS
"""For each batch in flight."""


def next_batch_ns(batches: int, size_bytes: int, last_sent_ns: int) -> int | None:
    """Return when another batch may follow those in flight, or None if one of them must end first."""
    if batches >= BATCHES_IN_FLIGHT or size_bytes + BATCH_BYTES > IN_FLIGHT_BYTES:
        return None
    return last_sent_ns + batches * GAP_NS
