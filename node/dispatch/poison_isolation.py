"""Finds a poison message, one that crashes its consumers, by delivering suspects one at a time.

A *suspect* is a record whose consumer crashed or timed out. If that consumer held several records, it is unknown
which one was to blame. So none of them moves closer to its delivery limit, and each is then *isolated*: delivered
while its consumer holds nothing else. Isolation has a time limit, because a consumer may wait for a full batch
before it acknowledges anything. The limit grows with each failure. Only the leader tracks isolation.

A polling client, such as a Kafka share consumer, gets one batch per request and needs no time limit. But it may
fail the whole batch because of one record. So batches shrink as their records near the delivery limit.
"""

from __future__ import annotations

from msgspec import Struct

from node.delivery.lease_owners import is_isolating_owner
from node.delivery.record_state import SUSPICION_MAX
from node.delivery.subscription import SharedSubscription
from node.structures.ranges import Range
from node.structures.run_map import HIGHEST_OFFSET
from plait.wire.native.features import ISOLATION_CRASHES_MIN

ISOLATION_MS = 2_000
"""How long a consumer with a suspected poison message gets no other; quadrupled each time the message fails."""
SHRINK_BITS = 3
"""A failed record's batch shrinks by a factor of 2 ** SHRINK_BITS per attempt: ..., 64, 8, and finally 1."""
BATCH_BITS_MAX = 32
"""Caps a computed batch size at 2 ** BATCH_BITS_MAX, which is more than any batch has."""
TWICE_ALONE_FROM = 5
"""With at least this `max_deliveries`, a record is alone in its last two attempts, not only in the last.

One such attempt may not be enough, because a client may merge the batches that it gets from several nodes.
"""


def is_suspect_for(owner: str, suspicion: int) -> bool:
    """Return whether `owner` should get a record alone that has lost `suspicion` leases in a row."""
    return suspicion >= (ISOLATION_CRASHES_MIN if is_isolating_owner(owner) else 1)


def isolation_ms(suspicion: int) -> int:
    """Return how long to deliver a record alone after its consumers crashed or timed out `suspicion` times."""
    if not suspicion:
        return 0
    repeats = min(suspicion, SUSPICION_MAX) - 1
    factor: int = 4**repeats
    return ISOLATION_MS * factor


def batch_records_max(failures: int, max_deliveries: int) -> int:
    """Return the size of the largest batch for a record with `failures` deliveries that count toward the limit."""
    if failures <= 0 or not max_deliveries:
        return HIGHEST_OFFSET  # no limit
    attempts_alone = 2 if max_deliveries >= TWICE_ALONE_FROM else 1
    batched_attempts_left = max(0, max_deliveries - failures - attempts_alone)
    exponent = min(SHRINK_BITS * batched_attempts_left, BATCH_BITS_MAX)
    return 1 << exponent


def fit_batch(shared: SharedSubscription, ranges: list[Range], held: int, size: int) -> tuple[int, int]:
    """Work out how much of `ranges` fits into a batch that has `held` records and may have at most `size`.

    Each record that has failed before may lower that size. Returns the first offset that does not fit, or
    HIGHEST_OFFSET if all do, and the lowered size.
    """
    for first, last in ranges:
        states = shared.window.runs(first, last)
        # Excused deliveries were lost through no fault of the record, and are not failures.
        runs = [(low, high, state.deliveries - state.excused) for low, high, state in states]
        if last >= shared.window.end:  # these were never delivered, so they have no failures
            runs.append((max(first, shared.window.end), last, 0))
        for low, high, failures in runs:
            size = min(size, batch_records_max(failures, shared.rules.max_deliveries))
            records = high - low + 1
            if held + records > size:
                return low + max(0, size - held), size
            held += records
    return HIGHEST_OFFSET, size


class BatchRoom(Struct):
    """Applies `fit_batch` to one range after another, in any order of offsets."""

    shared: SharedSubscription
    held: int
    size: int

    def admit(self, first: int, last: int) -> int:
        """Add the records that fit, and return their number."""
        end, self.size = fit_batch(self.shared, [(first, last)], self.held, self.size)
        count = min(end, last + 1) - first
        self.held += count
        return count


class Isolation(Struct):
    """Limits deliveries to one consumer so that it processes each suspected poison message alone."""

    retry_ms: int = 0
    """The log time at which to call `limit` again after it returned 0."""
    _until_ms: int = 0
    """The consumer got a suspect, and gets nothing else until it has settled that or this time has come."""
    _draining_since_ms: int | None = None
    """Since when a suspect has been waiting for the consumer to settle its other records."""

    def limit(self, now_ms: int, wanted: int, held: int, before: int, suspicion: int) -> int:
        """Return how many of `wanted` records to lease to a consumer that already holds `held` records.

        Next in line are `before` ordinary records, then a suspected poison message that failed `suspicion` times.
        """
        if held and now_ms < self._until_ms:  # the consumer is still processing a suspect
            self.retry_ms = self._until_ms
            return 0
        self._until_ms = 0
        if before:  # deliver the ordinary records, and stop at the suspect
            self._draining_since_ms = None
            return before
        if not held:  # deliver the suspect alone
            self._draining_since_ms = None
            self._until_ms = now_ms + isolation_ms(suspicion)
            return 1
        # A suspect is next. Wait for the consumer to settle what it holds, but only for a limited time.
        if self._draining_since_ms is None:
            self._draining_since_ms = now_ms
        self.retry_ms = self._draining_since_ms + isolation_ms(suspicion)
        if now_ms >= self.retry_ms:
            self._draining_since_ms = None
            return wanted  # the wait is over: deliver the suspect without isolating it
        return 0
