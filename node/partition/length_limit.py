"""RabbitMQ's queue length limits, which count only ready messages and their body bytes.

A message is ready unless it is leased, delayed, locked or on its way out of the queue. The leader counts
uncommitted batches as ready and its uncommitted leases and evictions as not, so a limit is exact under a burst.

A queue that rejects on overflow checks each batch before it is proposed. There are three special cases:

- A batch of at-most-once dead letters is stored whole, and those that do not fit are then dropped.
- For other dead letters from an exchange, the refusal tells the sender how many would fit.
- With `reject-publish-dlx`, the publisher's node resends rejected messages, to be stored and then dropped as dead
  letters.

A queue that evicts on overflow stores everything and offers it to the consumers. If it is then too long, for
whatever reason, it evicts from the head of the delivery order. Rule: only ready messages are evicted, and only
while the queue exceeds its limit.

A `QueuedCommand` is a command to propose, with the callback for its result.

A record is "reserved" once the leader has picked it for a lease or an eviction that the replicated state does not
show yet. `end` is the offset after the last record to count, which may be uncommitted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import groupby, repeat
from math import ceil
from operator import attrgetter
from typing import Any

from msgspec import Struct

from cluster.admission.limits import PartitionLimits
from cluster.model.topic_settings import Overflow, QueueSettings, Settings
from node.delivery.attributes import RecordAttributes
from node.delivery.body_sizes import BodySizes
from node.delivery.record_state import DELAYED, READY
from node.delivery.subscription import SharedSubscription
from node.dispatch.command_chunks import QueuedCommand
from node.dispatch.lease_selector import LeaseSelector
from node.partition.zero_ttl import ZeroTtlRecords
from node.state.commands import lease_expiry, queues
from node.state.commands.declaration import ENTRY_RANGES_MAX
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from node.structures.ranges import Range, extend, normalize, subtract
from node.structures.ranges import count as count_offsets
from node.structures.run_map import HIGHEST_OFFSET
from plait.wire.batch import BatchHeader, decompress_body
from plait.wire.batch.records import records_of
from replication.runtime.environment import Buffer

MEASURED_RECORDS_MAX = 1_000
"""A batch with more records, or a compressed one, is not parsed. Its size is divided evenly among its records."""
SIZE_RUNS_MAX = 1_000_000
"""Sizes are stored per run of equally large records. From this many runs on, new records get the mean size, to
bound memory.
"""
EVICTIONS_PER_TURN_MAX = 64
"""Maximum EVICT commands that the leader proposes at once."""


class LengthLimit(Struct, frozen=True):
    """The limits that an AMQP client declared. None means that it declared none."""

    records: int | None
    size_bytes: int | None
    overflow: Overflow
    is_quorum: bool
    expires_at_once: bool
    """Whether the TTL is 0, so that no message takes up room."""
    counts_dead_letters: bool = False
    """Whether dead letters take up room until they have moved, as with RabbitMQ's at-least-once strategy."""
    dead_letters_rejected: bool = False
    """Whether rejected messages are dead-lettered (`reject-publish-dlx`)."""

    def is_exceeded_by(self, records: int, size_bytes: int) -> bool:
        if self.records is not None and records > self.records:
            return True
        return self.size_bytes is not None and size_bytes > self.size_bytes


class _Removal(Struct, frozen=True):
    """Records that leave a full queue, either as expired or as evicted."""

    first: int
    last: int
    expires: bool


def length_limit_of(settings: Settings) -> LengthLimit | None:
    """Return the limits that an AMQP client declared, or None if there are none.

    `settings.rules` says which limits were declared. Their values come from the settings, which may have been
    changed since.
    """
    if not isinstance(settings, QueueSettings) or settings.overflow == "block":
        return None

    def limit(declared: int | None, setting: int | None) -> int | None:
        """Return the setting's current value if the client declared this limit, and otherwise None."""
        if declared is None:
            return None
        if declared == 0 and setting == 1:  # the settings store a declared 0 as 1, so this one is unchanged
            return 0
        return setting

    rules = settings.rules
    records = limit(rules.max_length, settings.max_backlog_records)
    size_bytes = limit(rules.max_length_bytes, settings.max_backlog_bytes)
    if records is None and size_bytes is None:
        return None
    expires_at_once = limit(rules.message_ttl_ms, settings.message_ttl_ms) == 0
    return LengthLimit(
        records,
        size_bytes,
        settings.overflow,
        rules.is_quorum,
        expires_at_once,
        rules.dead_letters_at_least_once,
        rules.dead_letters_rejected and settings.dead_letter_exchange is not None,
    )


def admission_limits(limits: PartitionLimits, length: LengthLimit | None) -> PartitionLimits:
    """Return `limits` without the backlog limits that `length` replaces."""
    if length is not None and length.records is not None:
        limits = replace(limits, backlog_records=None)
    if length is not None and length.size_bytes is not None:
        limits = replace(limits, backlog_bytes=None)
    return limits


class LengthLimiter:
    """Counts a queue partition's ready messages for its leader, and enforces its length limit."""

    __slots__ = ("_drops", "_proposed_outcomes", "_proposed_sizes", "_state", "credit", "limit", "zero_ttl")

    def __init__(self, state: PartitionState) -> None:
        self._state = state
        self.limit: LengthLimit | None = None
        self.credit: Callable[[], int] = lambda: 0
        """How many more messages the AMQP consumers can take now."""
        self.zero_ttl = ZeroTtlRecords(state)
        self._proposed_sizes = BodySizes()  # of uncommitted records
        self._proposed_outcomes: Sequence[Range] = ()  # jobs' results and errors, which are not messages
        self._drops: list[QueuedCommand] = []

    @property
    def _shared(self) -> SharedSubscription:
        return self._state.shared[QUEUE_SUBSCRIPTION]

    def ready_records(self, end: int) -> int:
        """Count the ready records, given that the log will reach the offset `end`."""
        window = self._shared.window
        waiting_in_window = window.counts[READY]
        never_delivered = max(0, end - window.end)
        for first, last in self._proposed_outcomes:
            if self._state.next_offset <= first < end:
                never_delivered -= last - first + 1
        return max(0, waiting_in_window + never_delivered - window.reserved.count)

    def _ready_bytes(self, end: int) -> int:
        if self.limit is None or self.limit.size_bytes is None:
            return 0
        window = self._shared.window
        committed = self._state.next_offset
        proposed = self._proposed_sizes.bytes_within(committed, end - 1) if committed < end else 0
        reserved = sum(self._bytes_of(first, last) for first, last in window.reserved)
        return max(0, window.ready_bytes + proposed - reserved)

    def _bytes_of(self, first: int, last: int) -> int:
        committed = self._state.next_offset
        # The window has the sizes of the committed records, and `_proposed_sizes` those of the later ones.
        proposed = self._proposed_sizes.bytes_within(max(first, committed), last) if committed <= last else 0
        return proposed + self._shared.window.attributes.sizes.bytes_within(first, last)

    # Publishing

    def add_outcomes(self, first: int, last: int) -> None:
        if self.limit is not None:
            uncommitted = [(low, high) for low, high in self._proposed_outcomes if low >= self._state.next_offset]
            self._proposed_outcomes = [*uncommitted, (first, last)]

    def withdraw(self, end: int) -> None:
        """Forget the batches from `end` on, which were not proposed after all."""
        self.zero_ttl.truncate(end)
        self._proposed_outcomes = [(first, last) for first, last in self._proposed_outcomes if first < end]

    def measure(self, batch: Buffer, header: BatchHeader) -> list[int]:
        """Return the body size of each record, or nothing if the queue does not limit bytes."""
        if self.limit is None or self.limit.size_bytes is None:
            return []
        sizes = self._shared.window.attributes.sizes
        if len(sizes.runs) >= SIZE_RUNS_MAX:
            return [round(sizes.total_bytes / sizes.records)] * header.count
        if header.compression != "none" or header.count > MEASURED_RECORDS_MAX:
            return [ceil(len(batch) / header.count)] * header.count
        return [len(record.value or b"") for record in records_of(decompress_body(batch, header), header)]

    def rejected(self, count: int, sizes: Sequence[int], end: int, zero_ttl: Sequence[Range]) -> Iterator[int]:
        """For a batch of `count` records to be stored at `end`, yield the indexes that RabbitMQ would reject.

        `sizes` is the result of `measure`. `zero_ttl` has the indexes of the batch's records with a TTL of 0. Such
        a record is rejected if the queue is full, but once admitted, it leaves the room to the next record.
        """
        limit = self.limit
        if limit is None or limit.overflow != "refuse":
            return
        ready = self.ready_records(end)
        if limit.expires_at_once:
            credit = ready + count  # no record stays, as if the consumers took them all
        else:
            credit = self.credit()  # how many records the consumers can take now
        spare_credit = credit - ready  # how many new records go straight to a consumer

        # Count what occupies the queue once the consumers have taken all that they can, from its head.
        occupying = max(0, ready - credit)
        occupying_bytes = self._ready_bytes(end) - self._head_bytes(credit, end) if occupying else 0
        if occupying and self.zero_ttl.ranges:
            self.zero_ttl.prune()
            # `self.zero_ttl` has the offsets of earlier batches' records with a TTL of 0. Those behind the head
            # that the consumers take will expire, so they occupy nothing.
            for first, last in subtract(self.zero_ttl.ranges, normalize(self._head(credit, end))):
                occupying -= last - first + 1
                occupying_bytes -= self._bytes_of(first, last)
        dead_letters = self._state.outbox.records
        if limit.counts_dead_letters and dead_letters:
            occupying += dead_letters
            occupying_bytes += dead_letters * self._state.mean_record_bytes()
        if self._shared.rules.retry_type:  # as in RabbitMQ, messages that wait for a retry take up room
            window = self._shared.window
            # `schedule` has the records that were published with a delay. The other delayed ones are retries.
            retries = max(0, window.counts[DELAYED] - window.attributes.schedule.records)
            occupying += retries
            occupying_bytes += retries * self._state.mean_record_bytes()

        # Unless the whole batch fits, admit its records one by one.
        if not limit.is_exceeded_by(occupying + count, occupying_bytes + sum(sizes)):
            return
        expiring = {index for first, last in zero_ttl for index in range(first, last + 1)}
        for index, size in enumerate(sizes or repeat(0, count)):  # `sizes` is empty without a byte limit
            if limit.is_quorum:  # a quorum queue rejects only once it is already over its limit
                is_full = limit.is_exceeded_by(occupying, occupying_bytes)
            else:  # a classic queue needs room for the message, even if a consumer is idle
                is_full = limit.is_exceeded_by(occupying + 1, occupying_bytes + size)
            if is_full:
                yield index
            elif spare_credit > 0:  # a consumer takes it at once, so it occupies nothing
                spare_credit -= 1
            elif index not in expiring:
                occupying += 1
                occupying_bytes += size

    def admits_oversized(self, count: int, sizes: Sequence[int], end: int) -> bool:
        """Return whether a batch alone exceeds the limit and no message waits. It is then admitted anyway."""
        is_oversized = self.limit is not None and self.limit.is_exceeded_by(count, sum(sizes))
        return is_oversized and self.ready_records(end) <= self.credit()

    def drop(self, offsets: Iterable[int]) -> None:
        """Reserve records that are being proposed, so that no consumer gets them, and queue their removal.

        `pop_drops` returns the queued commands.
        """
        ranges = normalize((offset, offset) for offset in offsets)
        for first, last in ranges:
            self._shared.window.reserved.add(first, last)
        if ranges:
            dead_letters = self.limit is not None and self.limit.dead_letters_rejected
            self._drops.append(self._eviction(ranges, dead_letters=dead_letters))

    def reset(self) -> None:
        """Forget the drops that were not proposed, because leadership has ended."""
        self._proposed_outcomes = ()
        while self._drops:
            _, on_result = self._drops.pop()
            on_result(None)  # releases the reserved records

    def _head_bytes(self, records: int, end: int) -> int:
        """Return the size of the next `records` ready records."""
        return sum(self._bytes_of(first, last) for first, last in self._head(records, end))

    def _head(self, records: int, end: int) -> Iterator[Range]:
        """Yield the next `records` ready records."""
        if not records:
            return
        for first, last in self.in_delivery_order(end):
            yield first, min(last, first + records - 1)
            records -= last - first + 1
            if records <= 0:
                break

    def in_delivery_order(self, end: int) -> Iterator[Range]:
        window = self._shared.window
        yield from window.ready
        if window.end < end:
            yield from subtract([(window.end, end - 1)], list(window.reserved))

    def with_sizes(
        self, attributes: Sequence[RecordAttributes], sizes: Sequence[int], base_offset: int
    ) -> list[RecordAttributes]:
        """Add the result of `measure` to the attributes of a batch that is being proposed."""
        self._proposed_sizes.remove(base_offset, HIGHEST_OFFSET - 1)  # sizes left by batches that were withdrawn
        if self._state.next_offset:
            self._proposed_sizes.remove(0, self._state.next_offset - 1)  # the window has the committed ones
        # Each item of `attributes` describes a range of indexes in the batch, and can hold one size. So add plain
        # items for the records that no item covers, and then split each item wherever the size changes.
        uncovered = subtract([(0, len(sizes) - 1)], [(attrs.first, attrs.last) for attrs in attributes])
        plain = [RecordAttributes(first, last) for first, last in uncovered]
        sized = []
        for attrs in sorted([*attributes, *plain]):
            first = attrs.first
            for size_bytes, run in groupby(sizes[first : attrs.last + 1]):
                last = first + len(list(run)) - 1
                sized.append(attrs._replace(first=first, last=last, size_bytes=size_bytes))
                self._proposed_sizes.add(base_offset + first, base_offset + last, size_bytes)
                first = last + 1
        return sized

    # Evicting

    def must_evict(self, end: int) -> bool:
        limit = self.limit
        if limit is None or limit.overflow == "refuse":
            return False
        return limit.is_exceeded_by(self.ready_records(end), self._ready_bytes(end))

    def evict_requeued(self, end: int) -> list[QueuedCommand]:
        """Call `evict` if messages were requeued into a classic queue, which evicts before it redelivers them.

        Call this before leasing.
        """
        if self.limit is None or self.limit.is_quorum or not self._shared.has_requeued:
            return []
        self._shared.has_requeued = False
        return self.evict(end)

    @property
    def has_drops(self) -> bool:
        return bool(self._drops)

    def pop_drops(self) -> list[QueuedCommand]:
        drops = self._drops
        self._drops = []
        return drops

    def evict(self, end: int) -> list[QueuedCommand]:
        """Reserve the records by which the queue is too long, and return the commands that remove them."""
        if self.zero_ttl.ranges:
            self.zero_ttl.prune()
        if self.limit is None or not self.must_evict(end):
            return []
        limit = self.limit
        shared = self._shared
        selector = LeaseSelector(self._shared, is_fair=False)
        records = self.ready_records(end)
        size_bytes = self._ready_bytes(end)
        commands: list[QueuedCommand] = []
        while len(commands) < EVICTIONS_PER_TURN_MAX:
            ranges: list[Range] = []
            # Each command has a budget, which bounds the work of applying it.
            cost_budget = ENTRY_RANGES_MAX
            while cost_budget > 0 and limit.is_exceeded_by(records, size_bytes):
                # Evict as many records as certainly must go for either limit, and at least one.
                surplus = 1 if limit.records is None else max(1, records - limit.records)
                surplus = max(surplus, self._min_evictions_for_bytes(size_bytes))
                if not (chosen := selector.choose(surplus, end, cost_budget)):
                    break
                for first, last in chosen:
                    records -= last - first + 1
                    size_bytes -= self._bytes_of(first, last)
                    cost_budget -= shared.cost(first, last)
                    extend(ranges, first, last)
            if not ranges:
                break
            if self.zero_ttl.ranges and not limit.is_quorum:
                commands += self._expire_or_evict(ranges, limit)
            else:
                commands.append(self._eviction(ranges, dead_letters=limit.overflow == "dead-letter"))
        return commands

    def _expire_or_evict(self, reserved: list[Range], limit: LengthLimit) -> Iterator[QueuedCommand]:
        """Yield the commands that remove the `reserved` records, in order.

        A record with a TTL of 0 counts as expired, unless it alone exceeds the limit. All others count as evicted.
        """
        for expires, removals in groupby(self._split_by_reason(reserved, limit), key=attrgetter("expires")):
            ranges: list[Range] = []
            for removal in removals:
                extend(ranges, removal.first, removal.last)
            if expires:
                yield self._removal(lease_expiry.expire_early(QUEUE_SUBSCRIPTION, ranges), ranges)
            else:
                yield self._eviction(ranges, dead_letters=limit.overflow == "dead-letter")

    def _split_by_reason(self, reserved: list[Range], limit: LengthLimit) -> Iterator[_Removal]:
        """Split `reserved` into the records that expire and those that are evicted, keeping their order."""
        for first, last in reserved:
            evicted = subtract([(first, last)], self.zero_ttl.ranges)
            evicted = normalize([*evicted, *self._oversized(first, last, limit)])
            expired = subtract([(first, last)], evicted)
            removals = [_Removal(low, high, expires=False) for low, high in evicted]
            removals += [_Removal(low, high, expires=True) for low, high in expired]
            yield from sorted(removals, key=attrgetter("first"))

    def _oversized(self, first: int, last: int, limit: LengthLimit) -> list[Range]:
        """Return the records in first..last that would not fit into the empty queue."""
        if limit.records == 0:
            return [(first, last)]
        committed = self._shared.window.attributes.sizes.runs.within(first, last)
        proposed = self._proposed_sizes.runs.within(first, last)
        return [(low, high) for low, high, size in (*committed, *proposed) if limit.is_exceeded_by(1, size)]

    def _min_evictions_for_bytes(self, size_bytes: int) -> int:
        """Return a lower bound on the records to evict for the byte limit, as if all had the largest size."""
        if self.limit is None or self.limit.size_bytes is None:
            return 0
        largest_bytes = max(
            1, self._shared.window.attributes.sizes.largest_bytes, self._proposed_sizes.largest_bytes
        )
        return (size_bytes - self.limit.size_bytes) // largest_bytes

    def _eviction(self, reserved: list[Range], *, dead_letters: bool) -> QueuedCommand:
        return self._removal(queues.evict(QUEUE_SUBSCRIPTION, reserved, dead_letters), reserved)

    def _removal(self, command: list[Any], reserved: list[Range]) -> QueuedCommand:
        self._shared.evicting += count_offsets(reserved)
        return command, partial(_on_evicted, self._shared, reserved)


def _on_evicted(shared: SharedSubscription, ranges: list[Range], _: Any) -> None:
    shared.evicting -= count_offsets(ranges)
    LeaseSelector(shared).release(ranges)
