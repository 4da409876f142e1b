"""The replicated outbox that moves dead letters to their queue exactly once, even across crashes.

The head of the outbox, its next batch, does not change until a command confirms its move. The leader publishes the
head as an idempotent producer, with an id derived from the Raft group and a sequence number derived from the
replicated count of moved records. After a crash, the new leader sends the same batch and the target
deduplicates it.

The target can change while the head is being sent. So the leader first "pins" the target queue, by recording it
in the log. After a change, the pinned queue may already have stored the head. It becomes the "former" target, and
is sent the head again until it has stored or refused it. Only then does the new target get anything.

With a dead-letter exchange, records move from the outbox's FIFO to `routed` once their targets are chosen.
A *redrive*, which moves dead letters out of their queue again, sends them through an outbox too.

A message has left a queue "unseen" if no consumer received it there or anywhere since, as when it expired. If it
would be dead-lettered back into such a queue, it is in a cycle, and is not sent.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, NamedTuple

import trio
from msgspec import Struct

from cluster.model.dead_letter_counts import COUNTS, DeathCount, counted, counts_header, read_counts
from cluster.model.names import RESERVED_CHARACTER
from node.delivery.record_state import OVERFLOW, REASONS, DeadLetterRange, RecordState
from node.records.cache import RecordCache
from node.state.routed_dead_letters import OutboxEntry, RoutedDeadLetters
from plait.wire.batch import BatchBuilder, Record, RecordRun, iterate_run, positions
from plait.wire.batch.builder import packed_headers
from plait.wire.batch.checks import TIMESTAMP_MS_MAX
from plait.wire.batch.varint import varint
from plait.wire.errors import BadRequest, BatchInvalid
from plait.wire.headers.dead_letters import (
    EARLIER_PARTITIONS,
    ERROR,
    PARTITION,
    SUBSCRIPTION,
    Death,
    died,
    shorten_error,
    unseen_deaths,
)
from plait.wire.headers.delivery import ONCE, read_delivery
from plait.wire.headers.jobs import with_origin
from replication.machine.interface import Range
from replication.runtime.empty_deque import EMPTY_DEQUE

OUTBOX_PRODUCERS = 1 << 62
"""The first producer id reserved for outboxes and redrives.

Each such id is OUTBOX_PRODUCERS + flag + (number << GROUP_BITS) + the sender's Raft group:

    sender                                        flag         number
    a queue, to its first dead-letter queue       0            0
    a queue, after a change of target             REDIRECTED   the target's number, from 1
    a queue, through a dead-letter exchange       REDIRECTED   0
    a topic's shared subscription                 0            the subscription's id
    a redrive                                     0            the redrive's number, from 1
"""
REDIRECTED = 1 << 61
"""Bit set in an outbox's producer id once its dead-letter queue has been changed."""
ROUTED_PRODUCERS = OUTBOX_PRODUCERS + REDIRECTED
"""The first producer id for dead letters that an exchange routed.

These ids have REDIRECTED set, but a target number of 0. `producer_of` never returns that combination.
"""
GROUP_BITS = 32
"""The bits of an outbox's producer id that hold the Raft group number."""
MOVE_RECORDS = 256
"""Maximum records in one batch of dead letters."""
MOVE_BYTES = 1 << 20
"""The size at which a batch of dead letters is closed. Its last record may exceed this."""
# A batch's contents must depend only on these two limits and the log, because the target recognizes a retry by its
# first and last sequence numbers.
UNCOUNTED_HEADERS = (PARTITION, EARLIER_PARTITIONS)
"""A leader of 0.5.0 adds no such headers to a dead letter. They do not count toward MOVE_BYTES, so that the
leaders of both versions close a batch after the same record.
"""
YIELD_HEADERS_MIN = 32
"""Packing a dead letter with at least this many headers yields to the event loop."""
ERRORS_BYTES_MAX = 2 << 20
"""The total size of an outbox's error texts beyond which new ones are cut to SHORT_ERROR_BYTES."""
SHORT_ERROR_BYTES = 128
EPOCHS = 1 << 15
"""Outbox epochs wrap around at this value. Targets have forgotten the earliest epochs by then."""
SEQUENCES = 1 << 31
"""Sequence numbers wrap around at this value (KIP-98)."""


class DeadLetterTarget(NamedTuple):
    """The queue that receives an outbox's dead letters."""

    queue: str
    """Empty if no target is recorded in the log, in which case the settings decide."""
    number: int
    """How often the target has changed. Each change uses a new producer id, because returning to an earlier queue
    would otherwise leave a gap in its sequence numbers.
    """
    version: int = 0
    """The catalogue version that this target and the replicated rules come from."""


class FormerTarget(NamedTuple):
    """A replaced dead-letter queue that may have stored the head, and the numbers that the head was sent with."""

    queue: str
    number: int
    epoch: int
    moved: int


NO_TARGET = DeadLetterTarget("", 0)
VIA_EXCHANGE = RESERVED_CHARACTER
"""Stands for the target queue of an outbox whose dead letters an exchange routes."""


class Outbox:
    """Replicated FIFO of offsets waiting to be moved to another queue."""

    __slots__ = ("_error_bytes", "_waiting", "epoch", "former", "moved", "pinned", "records", "routed", "target")

    def __init__(self) -> None:
        self.epoch = 0  # the producer epoch; raised to restart the sequence numbers, as in `drop_before`
        self.moved = 0  # records moved in this epoch, which gives the head's sequence number
        self.target = NO_TARGET
        self.pinned = ""  # the queue that the leader sends to
        self.former: FormerTarget | None = None  # gets the head until it stores or refuses it
        self.records = 0  # total records in `_waiting` and `routed`
        self.routed = RoutedDeadLetters()
        self._error_bytes = 0  # total size of the error texts in `_waiting`
        self._waiting: deque[OutboxEntry] = EMPTY_DEQUE  # in dead-lettering order; the first never grows

    def __bool__(self) -> bool:
        return self.records > 0

    @property
    def has_head(self) -> bool:
        """Whether any pending records have not been routed by an exchange."""
        return bool(self._waiting)

    def entries(self) -> Iterator[OutboxEntry]:
        """Iterate over the records that have not been routed, in dead-lettering order."""
        return iter(self._waiting)

    def oldest_ms(self, target: int) -> int | None:
        """Return the log time of the oldest dead letter that may have to reach the Raft group `target`."""
        batches = self.routed.pending.get(target)
        if batches:
            return batches[0].entries_for(target)[0].log_time_ms
        return self._waiting[0].log_time_ms if self._waiting else None

    def add(self, dead_letters: Iterable[DeadLetterRange], log_time_ms: int, error: str = "") -> None:
        """Append dead-lettered ranges, merging adjacent ones.

        Nothing is merged into the first entry, because its batch may be in flight and must not change.
        """
        if self._waiting is EMPTY_DEQUE:  # the shared placeholder, which must stay empty
            self._waiting = deque()
        waiting = self._waiting
        for first, last, reason in dead_letters:
            self.records += last - first + 1
            if self._error_bytes >= ERRORS_BYTES_MAX:
                error = shorten_error(error, SHORT_ERROR_BYTES)
            continues_tail = False
            if len(waiting) > 1:
                tail = waiting[-1]
                is_same_event = tail.reason == reason and tail.log_time_ms == log_time_ms and tail.error == error
                continues_tail = is_same_event and tail.last == first - 1
            if continues_tail:
                first = waiting.pop().first
            else:
                self._error_bytes += len(error.encode())
            waiting.append(OutboxEntry(first, last, reason, log_time_ms, error))

    def set_target(self, queue: str, version: int = 0) -> None:
        """Send pending and future dead letters to `queue`. With an empty name, the caller must discard them."""
        self._unpin(queue)
        before = self.target
        if queue and queue == before.queue:
            self.target = before._replace(version=version)
            return
        # A change raises the target's number, and so the producer id. But recording the first target is no change:
        # that queue may already have received batches under the current id.
        is_first_target = bool(queue) and not before.queue
        number = before.number if is_first_target else before.number + 1
        self.target = DeadLetterTarget(queue, number, version)

    def set_subscription_target(self, queue: str, version: int) -> None:
        """Like `set_target`, but a change raises the epoch and keeps the producer id.

        A redrive, which returns dead letters to their source, finds the subscription through that id.
        """
        self._unpin(queue)
        has_recorded_target = self.target.version != 0  # the version is 0 until the first call
        if has_recorded_target and queue != self.target.queue:
            self.epoch = (self.epoch + 1) % EPOCHS
            self.moved = 0
        self.target = DeadLetterTarget(queue, 0, version)

    def pin(self, queue: str) -> None:
        """Record that the head is about to be sent to `queue`, and that no former target has it.

        Does nothing if `queue` is no longer the target.
        """
        if self.target.queue in ("", queue):  # "" means that the log records no target, so any queue is accepted
            self.pinned = queue.removeprefix(VIA_EXCHANGE)  # empty for an exchange, which is not pinned
            self.former = None

    def _unpin(self, queue: str) -> None:
        """Before the target changes to `queue`, make any other pinned queue the former target."""
        if self.pinned not in ("", queue):
            if self._waiting:
                self.former = FormerTarget(self.pinned, self.target.number, self.epoch, self.moved)
            self.pinned = ""

    def pop(self) -> Range:
        """Remove and return the oldest pending offset range, without counting it as sent."""
        self.former = None
        first, last, _, _, error = self._waiting.popleft()
        self._error_bytes -= len(error.encode())
        self.records -= last - first + 1
        return first, last

    def first_offset(self, default: int) -> int:
        """Return the lowest pending offset, or `default` if the outbox is empty."""
        return min((entry.first for entry in self._waiting), default=default)

    def ranges(self) -> Iterator[Range]:
        """Iterate over the pending ranges in dead-lettering order."""
        return ((entry.first, entry.last) for entry in self._waiting)

    def head(self) -> OutboxEntry:
        """Return the next records to move, at most MOVE_RECORDS. The result is stable until `complete`."""
        head = self._waiting[0]
        return head._replace(last=min(head.last, head.first + MOVE_RECORDS - 1))

    def complete(self, first: int, last: int, *, sent: bool = True) -> bool:
        """Remove records that were moved, or that were discarded without being `sent`.

        Returns False and changes nothing unless the outbox starts with them.
        """
        if not self._waiting:
            return False
        head = self._waiting[0]
        if head.first != first or not first <= last <= head.last:
            return False
        self._waiting.popleft()
        self.former = None
        if last < head.last:
            self._waiting.appendleft(head._replace(first=last + 1))
        else:
            self._error_bytes -= len(head.error.encode())
        if sent:
            self.moved += last - first + 1
        self.records -= last - first + 1
        return True

    def take(self, first: int, last: int) -> OutboxEntry | None:
        """Remove and return the records first..last, or return None unless the outbox starts with them.

        The caller moves them to `routed`, so they still count in `records`.
        """
        head = self._waiting[0] if self._waiting else None
        if head is None or not self.complete(first, last, sent=False):
            return None
        self.records += last - first + 1  # `complete` has subtracted them
        return head._replace(last=last)

    def drop_before(self, before: int) -> None:
        """Drop the pending records below offset `before`.

        The head may already have been sent as one batch, so it is dropped or kept whole.
        """
        if not self._waiting:
            return
        entries = list(self._waiting)
        kept: deque[OutboxEntry] = deque()
        if self.head().last >= before:
            kept.append(entries.pop(0))
        else:  # the head is dropped; start a new epoch, or the target could take the next batch for its retry
            self.epoch = (self.epoch + 1) % EPOCHS
            self.moved = 0
            self.former = None
        for entry in entries:
            if entry.last >= before:
                kept.append(entry._replace(first=max(entry.first, before)))
        self._waiting = kept
        self._recount()

    def clear(self) -> None:
        """Drop all pending records, including routed ones."""
        self._waiting.clear()
        self.former = None
        self.routed = RoutedDeadLetters()
        self._recount()

    def _recount(self) -> None:
        self.records = sum(entry.records for entry in self._waiting)
        for batch in self.routed.unfinished():
            self.records += sum(routed.entry.records for routed in batch.ranges)
        self._error_bytes = sum(len(entry.error.encode()) for entry in self._waiting)

    def cancel(self, limit: int, *, head: bool) -> list[Range]:
        """Remove and return up to `limit` records from the tail of a redrive's outbox, newest first.

        The head may already have been sent, so it is cancelled only if the argument `head` is True.
        """
        cancelled: list[Range] = []
        while limit > 0 and self._waiting:
            tail = self._waiting.pop()
            cancel_from = max(tail.first, tail.last - limit + 1)
            if not self._waiting and not head:  # this is the first entry, so spare its first batch
                cancel_from = max(cancel_from, tail.first + MOVE_RECORDS)
            if tail.first < cancel_from:  # put back the part that is not cancelled
                self._waiting.append(tail._replace(last=min(tail.last, cancel_from - 1)))
            if cancel_from > tail.last:  # only the head is left
                break
            cancelled.append((cancel_from, tail.last))
            self.records -= tail.last - cancel_from + 1
            limit -= tail.last - cancel_from + 1
        return cancelled

    def snapshot(self) -> list[Any]:
        """Encode the outbox. Unused trailing fields are omitted, also in entries."""
        waiting = [list(entry if entry.error else entry[:-1]) for entry in self._waiting]  # `error` is last
        routed = self.routed.snapshot()
        if self.pinned or self.former:
            return [self.moved, waiting, self.epoch, routed, self.pinned, list(self.former or ())]
        if routed:
            return [self.moved, waiting, self.epoch, routed]
        if self.epoch:
            return [self.moved, waiting, self.epoch]
        return [self.moved, waiting]

    @classmethod
    def restored(cls, snapshot: list[Any]) -> Outbox:
        """Rebuild an outbox. Partition snapshots up to version 2 store no reason, which then means overflow."""
        outbox = cls()
        outbox.moved, waiting, *later = snapshot
        if later:
            outbox.epoch = later.pop(0)
        if later:
            outbox.routed = RoutedDeadLetters.restored(later.pop(0))
        if later:
            outbox.pinned, former, *_ = later
            outbox.former = FormerTarget(*former) if former else None
        if waiting:
            outbox._waiting = deque()
        for first, last, *details in waiting:
            if details:
                outbox._waiting.append(OutboxEntry(first, last, *details))
            else:
                outbox._waiting.append(OutboxEntry(first, last, reason=OVERFLOW, log_time_ms=0))
        outbox._recount()
        return outbox


class DeadLetterSource(Struct, frozen=True):
    """Where a batch of dead letters comes from."""

    queue: str
    group: int
    """The Raft group. For a subscription, the caller adds `subscription id << GROUP_BITS` to it."""
    subscription: str = ""
    """For a topic, the subscription that dead-lettered the records."""
    partition: int = 0


StateLookup = Callable[[int], RecordState]
"""Returns the delivery state of the pending dead letter at an offset."""
Headers = Sequence[tuple[str, bytes | None]]


def kept_headers(record: Record) -> Headers:
    """Return the headers that a moved record keeps. Of the delivery options, only priority and group remain."""
    kept = []
    for header in record.headers:
        name, _ = header
        if name not in ONCE and _is_valid_header(header):  # ONCE has the delay, TTL and deduplication headers
            kept.append(header)
    return kept


def _is_valid_header(header: tuple[str, bytes | None]) -> bool:
    """Return whether a queue accepts the header. A refusal would block the outbox.

    A topic may hold any header in records that a mirror or an older version has stored.
    """
    try:
        read_delivery([header])
    except BadRequest:
        return False
    return True


def producer_of(group: int, target: DeadLetterTarget | FormerTarget) -> int:
    """Return the producer id that a Raft group's outbox uses for a target.

    OUTBOX_PRODUCERS shows the layout. A subscription has its id in `group`, and its target's number is always 0.
    """
    redirected = REDIRECTED + (target.number << GROUP_BITS) if target.number else 0
    return OUTBOX_PRODUCERS + redirected + group


def subscription_of(producer_id: int) -> tuple[int, int]:
    """Return the (subscription id, Raft group) in the producer id of a shared subscription's outbox.

    For any other producer id, the result is meaningless. Callers detect that by checking that the group belongs to
    a topic.
    """
    id_and_group = max(0, producer_id - OUTBOX_PRODUCERS)  # 0 for a client's producer id
    return divmod(id_and_group, 1 << GROUP_BITS)


def is_outbox_of_queue(producer_id: int) -> bool:
    """Return whether a producer id belongs to a queue's outbox rather than a client, redrive or topic."""
    if producer_id < OUTBOX_PRODUCERS:
        return False
    if producer_id & REDIRECTED:
        return True
    # A redrive has its number above the group's bits, and a topic's subscription has its id there.
    return (producer_id - OUTBOX_PRODUCERS) >> GROUP_BITS == 0


def unseen_queues(source: RecordCache, record: Record, origin: DeadLetterSource, state: RecordState) -> list[str]:
    """Return the queues that a record has left unseen since its last delivery, starting with `origin`.

    The list is empty if `origin` itself has delivered the record.
    """
    if state.deliveries > 0 or origin.subscription:  # only consumers dead-letter a topic's records
        return []
    queues = [origin.queue]
    if is_outbox_of_queue(source.producer_id(record.offset)):  # it came straight from another queue
        queues += [death.queue for death in unseen_deaths(record.headers)]
    return queues


def with_death(
    record: Record, entry: OutboxEntry, origin: DeadLetterSource, state: RecordState, unseen: Sequence[str]
) -> list[tuple[str, bytes | None]]:
    """Return the headers of a record's dead letter, which describe this dead-lettering, or `Death`.

    `unseen` is the result of `unseen_queues`.
    """
    first_delivery_ms = state.first_delivery_ms if state.deliveries else 0
    reason = REASONS[entry.reason]
    event = Death(
        reason,
        origin.queue,
        record.offset,
        state.deliveries,
        entry.log_time_ms,
        first_delivery_ms,
        origin.partition,
    )
    earlier_unseen = max(0, len(unseen) - 1)  # without `origin` itself
    kept = kept_headers(record)
    if not origin.subscription:
        kept = with_origin(kept, origin.partition, record.offset)
    headers = list(died(kept, event, earlier_unseen))
    if origin.subscription:
        headers.append((SUBSCRIPTION, origin.subscription.encode()))
    if entry.error:
        headers.append((ERROR, entry.error.encode()))
    return headers


async def pack_dead_letters(
    source: RecordCache, outbox: Outbox, origin: DeadLetterSource, state_of: StateLookup
) -> tuple[bytes, Range]:
    """Build the next batch for the dead-letter queue, and return it with the offsets it covers.

    The batch is empty if the records are in a dead-letter cycle: they were already dead-lettered from the target,
    and no consumer has received them since. Raises StorageDamaged.
    """
    head = outbox.head()
    target = outbox.former or outbox.target

    def dead_letter_headers(record: Record) -> Headers | None:
        state = state_of(record.offset)
        unseen = unseen_queues(source, record, origin, state)
        if target.queue in unseen:
            return None
        headers = with_death(record, head, origin, state, unseen)
        # A record that has passed through a dead-letter exchange carries counts for AMQP's x-death. Update them.
        if any(name == COUNTS for name, _ in record.headers):
            event = DeathCount(origin.queue, REASONS[head.reason], count=1, time_ms=head.log_time_ms)
            headers.append(counts_header(counted(read_counts(record.headers), event)))
        return headers

    return await pack_head(
        source, outbox, producer_of(origin.group, target), dead_letter_headers, uncounted=UNCOUNTED_HEADERS
    )


async def pack_head(
    source: RecordCache,
    outbox: Outbox,
    producer_id: int,
    headers: Callable[[Record], Headers | None],
    *,
    restamp: bool = False,
    uncounted: Collection[str] = (),
) -> tuple[bytes, Range]:
    """Build the outbox producer's next batch, and return it with the offsets it covers.

    `headers` returns a record's new headers, or None if the record must be skipped. The returned range has either
    only sent records, or only skipped ones. In the second case, the batch is empty.

    The producer must have sent nothing else to the target. With `restamp`, a record's timestamp becomes the time
    at which it entered the outbox. The headers in `uncounted` do not fill the batch. Raises StorageDamaged.
    """
    head = outbox.head()
    offset = head.first
    sending = True
    counters = outbox.former or outbox  # a former target must get the same epoch and sequence as before
    builder = BatchBuilder(
        producer_id=producer_id, producer_epoch=counters.epoch, base_sequence=counters.moved % SEQUENCES
    )
    limit_bytes = MOVE_BYTES
    while offset <= head.last and builder.size_bytes < limit_bytes:
        records, first_uncached = _cached_records(source, offset, head.last)
        for record in records:
            new_headers = headers(record)
            is_sendable = new_headers is not None
            if offset == head.first:  # the first record decides whether this range is sent or skipped
                sending = is_sendable
            elif is_sendable != sending:  # a record of the other kind ends the range
                batch = builder.build() if sending else b""
                return batch, (head.first, offset - 1)
            if new_headers is not None:
                timestamp_ms = head.log_time_ms if restamp else record.timestamp_ms
                before_bytes = builder.size_bytes
                builder.append(record.value, record.key, new_headers, timestamp_ms=timestamp_ms)
                limit_bytes += bytes_added_by(uncounted, new_headers, builder.size_bytes - before_bytes)
                if len(new_headers) >= YIELD_HEADERS_MIN:
                    await trio.lowlevel.checkpoint()
            offset = record.offset + 1
            if builder.size_bytes >= limit_bytes:
                break
        # If the batch has room and the rest of the head is not cached, load it for the next round.
        if builder.size_bytes < limit_bytes and first_uncached <= head.last:
            await source.load(first_uncached)
    batch = builder.build() if sending else b""
    return batch, (head.first, offset - 1)


def bytes_added_by(names: Collection[str], headers: Headers, record_bytes: int) -> int:
    """Return how much shorter an encoded record with `headers` would be without those in `names`."""
    added = [header for header in headers if header[0] in names]
    if not added:
        return 0
    # The record starts with its length, and its headers with their count. Both numbers can get shorter too.
    length = next(size for size in range(record_bytes, 0, -1) if size + len(varint(size)) == record_bytes)
    length -= len(packed_headers(added)) - len(varint(len(added)))
    length -= len(varint(len(headers))) - len(varint(len(headers) - len(added)))
    return record_bytes - length - len(varint(length))


async def read_records(source: RecordCache, first: int, last: int) -> Iterable[Record]:
    """Return the records from `first` on: at least one, and none after `last`. Raises StorageDamaged."""
    while True:
        records, first_uncached = _cached_records(source, first, last)
        if first_uncached > first:
            return records
        await source.load(first)


def _cached_records(source: RecordCache, first: int, last: int) -> tuple[Iterable[Record], int]:
    """Return (cached records from `first`, first uncached offset). Undecodable records get empty values."""
    try:
        runs, first_uncached = source.runs(first, last)
    except BatchInvalid:
        first_uncached = min(last, source.end_of(first)) + 1
        # Each placeholder has no timestamp (-1), no key and an empty value.
        return (Record(offset, -1, None, b"") for offset in range(first, first_uncached)), first_uncached
    return chain.from_iterable(map(_repaired_records, runs)), first_uncached


def _repaired_records(run: RecordRun) -> Iterator[Record]:
    """Yield a run's records, repairing any that cannot be re-encoded.

    Older brokers stored batches unchecked, and one malformed record must not block the outbox.
    """
    starts = positions(run.body)
    for index in range(run.count):
        piece = memoryview(run.body)[starts[index] : starts[index + 1]]
        delta = run.first_delta + index
        single = RecordRun(run.base_offset, run.base_timestamp_ms, run.append_time, delta, 1, piece)
        try:
            (record,) = iterate_run(single)
        except BatchInvalid:  # keep the raw bytes as the value
            record = Record(run.base_offset + delta, -1, None, bytes(piece))
        try:
            _ = record.headers  # parses them
        except BatchInvalid:
            record = Record(record.offset, record.timestamp_ms, record.key, record.value)
        if not -1 <= record.timestamp_ms <= TIMESTAMP_MS_MAX:
            record.timestamp_ms = -1  # no timestamp
        yield record
