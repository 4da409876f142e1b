"""Ordering, retries and idempotence for one partition's batches. Does no I/O.

Up to five batches are in flight. Without idempotence only one is, since later batches could overtake a refused
one. After a transient error or a disconnect, failed batches are resent in order once nothing else is in flight.

An idempotent batch keeps its producer id, epoch and sequence across retries (Kafka protocol guide, "Record Batch";
KIP-98). The broker remembers a producer's last five batches per partition, and so deduplicates retries. A
permanently failed batch leaves a sequence gap. The broker rejects later batches with SequenceOutOfOrder, and they
are resent under a new producer id. A batch whose invalid records were removed is also resent under a new id.

A producer id with its epoch is called an "identity" here.
"""

from __future__ import annotations

import struct
from collections import deque
from dataclasses import dataclass

from fastcrc import crc32

from plait.common.plural import plural
from plait.wire.errors import OutcomeUnknown, PlaitError, SequenceOutOfOrder, TimedOut, cause_of
from plait.wire.native.responses import Published
from plait.wire.quotas import quota_of

BATCHES_IN_FLIGHT_MAX = 5
"""Maximum in-flight batches per partition. Matches the broker's deduplication window."""
IDENTITIES_PER_BATCH_MAX = 3
"""The number of producer ids to try for a batch before raising SequenceOutOfOrder."""
RETRY_AFTER_MIN_S = 0.02
"""Minimum delay before retrying a rejected batch."""
LAST_TRY_S = 1.0
"""A rejected batch is not retried this close to its deadline, because a timeout would leave its outcome unknown.
"""

# Byte positions in a RecordBatch's header. _IDENTITY packs the producer id, the epoch and the base sequence.
_IDENTITY = struct.Struct(">qhi")
_IDENTITY_AT = 43
_CRC = struct.Struct(">I")
_CRC_AT = 17
_CRC_FROM = 21
_SEQUENCE_MASK = 0x7FFFFFFF
"""Sequence numbers wrap around to 0 after 31 bits."""


class Batch:
    """An encoded RecordBatch and its retry state."""

    __slots__ = (
        "count",
        "data",
        "deadline_s",
        "failed",
        "identities",
        "last_error",
        "maybe_stored",
        "number",
        "sequence",
        "size_bytes",
    )

    def __init__(self, data: bytes | bytearray, count: int, deadline_s: float) -> None:
        self.data = data
        self.count = count
        self.size_bytes = len(data)
        self.deadline_s = deadline_s
        self.number = 0
        """The batch's place in the order of publishing."""
        self.sequence: int | None = None
        """The sequence number in `data`, or None if the batch needs a producer id and a sequence before it is
        sent.
        """
        self.identities = 0
        """How many producer ids the batch has been given."""
        self.maybe_stored = False
        """Whether an attempt had an unknown outcome, so the batch may be stored."""
        self.failed = False
        """Whether failure was already reported to the producer, so a late response is ignored."""
        self.last_error: PlaitError | None = None


@dataclass(slots=True)
class Outcome:
    """The final result of a batch: either `stored` or `error`."""

    batch: Batch
    stored: Published | None
    error: PlaitError | None


def with_producer_fields(data: bytes | bytearray, producer_id: int, epoch: int, sequence: int) -> bytearray:
    """Copy a RecordBatch v2, setting its producer fields (bytes 43 to 56) and recomputing its CRC (at 17)."""
    stamped = bytearray(data)
    _IDENTITY.pack_into(stamped, _IDENTITY_AT, producer_id, epoch, sequence)
    _CRC.pack_into(stamped, _CRC_AT, crc32.iscsi(memoryview(stamped)[_CRC_FROM:]))
    return stamped


class Sequencer:
    """One producer's send queue for one partition. Times are seconds on the caller's clock."""

    def __init__(self, idempotent: bool) -> None:
        self._idempotent = idempotent
        self._waiting: deque[Batch] = deque()
        self._in_flight: list[Batch] = []
        self._retries: list[Batch] = []
        """Batches to resend. They return to the front of `_waiting` once nothing is in flight."""
        self._not_before_s = 0.0
        """No batch is sent before this time, which a retry delay or the broker's throttling sets."""
        self._count = 0  # the batches added so far
        self._identity: tuple[int, int] | None = None
        self._next_sequence = 0
        self._has_sequence_gap = False
        """Whether a batch with a sequence number has failed, so that later batches need a new producer id."""
        self._broker_knows_identity = False
        """Whether the broker has stored a batch under this producer id. Until then it accepts any sequence, so
        only one batch may be in flight.
        """

    @property
    def has_room(self) -> bool:
        """Whether the in-flight window has room and no batch is queued."""
        return not self._waiting and not self._retries and len(self._in_flight) < BATCHES_IN_FLIGHT_MAX

    @property
    def empty(self) -> bool:
        return not (self._in_flight or self._waiting or self._retries)

    @property
    def idle(self) -> bool:
        """Whether no batch is in flight, so the connection can be switched safely."""
        return not self._in_flight

    @property
    def needs_identity(self) -> bool:
        """Whether sending is blocked until `identify` supplies a producer id."""
        if not self._idempotent or self._identity is not None:
            return False
        if self._in_flight or not self._waiting:
            return False
        return self._waiting[0].sequence is None

    def identify(self, producer_id: int, epoch: int) -> None:
        """Switch to a producer id that has never been used on this partition."""
        self._identity = (producer_id, epoch)
        self._next_sequence = 0
        self._broker_knows_identity = False

    def forget_identity(self) -> None:
        """Drop the producer id. Batches that are sent or retried from now on get a new one."""
        self._identity = None
        self._has_sequence_gap = False
        for batch in (*self._in_flight, *self._retries, *self._waiting):
            batch.sequence = None

    def add(self, batch: Batch) -> None:
        self._count += 1
        batch.number = self._count
        self._waiting.append(batch)

    def take(self, now_s: float) -> list[Batch]:
        """Return the batches to send now, in order, and mark them as in flight."""
        taken: list[Batch] = []
        if self._retries or now_s < self._not_before_s:
            return taken
        limit = BATCHES_IN_FLIGHT_MAX if self._broker_knows_identity and self._idempotent else 1
        while self._waiting and len(self._in_flight) < limit:
            first = self._waiting[0]
            if _too_late_to_retry(first, now_s) or not self._prepare_to_send(first):
                break
            batch = self._waiting.popleft()
            self._in_flight.append(batch)
            taken.append(batch)
        return taken

    def on_stored(self, batch: Batch, stored: Published, now_s: float) -> list[Outcome]:
        self._in_flight.remove(batch)
        self._broker_knows_identity = True
        if stored.throttle_ms:
            self._not_before_s = max(self._not_before_s, now_s + stored.throttle_ms / 1000)
        self._requeue_retries()
        return [] if batch.failed else [Outcome(batch, stored, None)]

    def on_error(self, batch: Batch, error: PlaitError, now_s: float) -> list[Outcome]:
        """Handle an error response by scheduling a retry or failing the batch."""
        self._in_flight.remove(batch)
        final = self._final_error(batch, error, now_s)  # None if the error allows a retry
        if final is not None or batch.failed:  # it fails now, or has already timed out; it is not resent
            self._has_sequence_gap = self._has_sequence_gap or batch.sequence is not None
            # The later batches will be refused because of this batch's gap. That must not use up their attempts.
            if not isinstance(error, SequenceOutOfOrder):
                self._reset_identity_counts()
        else:
            batch.last_error = error
            self._retries.append(batch)
        self._requeue_retries()
        if final is None or batch.failed:  # it is retried, or `expire` has already reported its failure
            return []
        return [Outcome(batch, None, final)]

    def retry_with(self, batch: Batch, data: bytes, count: int) -> None:
        """Retry a rejected batch with fewer records, ahead of later batches. `maybe_stored` must be false."""
        self._reset_identity_counts()
        self._in_flight.remove(batch)
        self._has_sequence_gap = self._has_sequence_gap or batch.sequence is not None
        batch.data = data
        batch.count = count
        batch.sequence = None
        self._retries.append(batch)
        self._requeue_retries()

    def on_disconnect(self) -> list[Outcome]:
        """Handle a disconnect: retry in-flight batches if idempotent, or else fail them with OutcomeUnknown."""
        in_flight, self._in_flight = self._in_flight, []
        outcomes = []
        for batch in in_flight:
            batch.maybe_stored = True
            if batch.failed:
                # It has timed out and is not resent, so with idempotence it may leave a sequence gap.
                self._has_sequence_gap = self._idempotent
            elif self._idempotent:
                self._retries.append(batch)
            else:
                outcomes.append(Outcome(batch, None, _unknown(batch)))
        self._not_before_s = 0.0
        self._requeue_retries()
        return outcomes

    def expire(self, now_s: float) -> list[Outcome]:
        """Fail the batches whose deadline has passed."""
        outcomes = []
        for batch in self._in_flight:
            if batch.deadline_s <= now_s and not batch.failed:
                batch.failed = True  # occupies the window until the broker responds
                batch.maybe_stored = True
                outcomes.append(Outcome(batch, None, _unknown(batch, batch.last_error)))
        for source in (self._retries, self._waiting):
            late = [batch for batch in source if batch.deadline_s <= now_s]
            for batch in late:
                source.remove(batch)
                self._has_sequence_gap = self._has_sequence_gap or batch.sequence is not None
                outcomes.append(Outcome(batch, None, _deadline_error(batch)))
        self._requeue_retries()
        return outcomes

    def fail_waiting(self, error: PlaitError) -> list[Outcome]:
        """Fail the batches that wait to be sent, because `error` rules out sending them."""
        waiting, self._waiting = self._waiting, deque()
        self._has_sequence_gap = self._has_sequence_gap or any(batch.sequence is not None for batch in waiting)
        return [Outcome(batch, None, _unknown(batch, error) if batch.maybe_stored else error) for batch in waiting]

    def next_time_s(self, now_s: float) -> float | None:
        """Return the next deadline or retry time, if any."""
        times = [batch.deadline_s for batch in self._in_flight if not batch.failed]
        times += [batch.deadline_s for batch in self._retries]
        if self._waiting:
            times.append(self._waiting[0].deadline_s)  # the oldest is first
            if self._not_before_s > now_s:
                times.append(self._not_before_s)
        return min(times, default=None)

    def _prepare_to_send(self, batch: Batch) -> bool:
        """Give the batch a sequence number if it needs one, and return whether it can be sent now."""
        if not self._idempotent or batch.sequence is not None:
            return True
        if self._has_sequence_gap:
            if not self._in_flight:  # no batch with the old id is left
                self._drop_identity_after_gap()
            return False
        if self._identity is None:
            return False
        batch.sequence = self._next_sequence
        batch.identities += 1
        batch.data = with_producer_fields(batch.data, *self._identity, batch.sequence)
        self._next_sequence = (self._next_sequence + batch.count) & _SEQUENCE_MASK
        return True

    def _drop_identity_after_gap(self) -> None:
        self._identity = None
        self._has_sequence_gap = False
        for later in self._waiting:
            # Clearing `sequence` moves a batch to the new id. Under the old id, the broker would reject it, and
            # newer batches would overtake it. But a batch that may be stored keeps the old id, so that the broker
            # can deduplicate it.
            if not later.maybe_stored:
                later.sequence = None

    def _final_error(self, batch: Batch, error: PlaitError, now_s: float) -> PlaitError | None:
        """Return the error that fails the batch, or else prepare its retry and return None."""
        if isinstance(error, SequenceOutOfOrder) and self._idempotent:
            return self._final_sequence_error(batch, error)
        if error.unknown:
            batch.maybe_stored = True
            return None if self._idempotent else error
        if not error.retriable or quota_of(error):  # an exceeded quota is not retried either
            # The refusal is final, but an earlier attempt may have stored the batch.
            return _unknown(batch, error) if batch.maybe_stored else error
        self._not_before_s = max(self._not_before_s, now_s + max(error.retry_after_s, RETRY_AFTER_MIN_S))
        return None

    def _final_sequence_error(self, batch: Batch, error: PlaitError) -> PlaitError | None:
        """Handle SequenceOutOfOrder: return the error that fails the batch, or None to retry it."""
        if self._retries and not self._has_sequence_gap:
            return None  # an earlier batch was rejected and will be resent; this one then follows it in order
        if batch.maybe_stored:
            return _unknown(batch)  # the broker may have stored it and then expired this producer
        if batch.identities >= IDENTITIES_PER_BATCH_MAX:
            return error
        # Resend the batch under a new producer id.
        batch.sequence = None
        self._has_sequence_gap = True
        return None

    def _reset_identity_counts(self) -> None:
        """Give the batches in flight or awaiting a retry their full IDENTITIES_PER_BATCH_MAX again.

        This follows the rejection of one batch. The others then need a new producer id through no fault of theirs.
        """
        for batch in (*self._in_flight, *self._retries):
            batch.identities = 0

    def _requeue_retries(self) -> None:
        """Requeue rejected batches in their original order once nothing is in flight."""
        if self._retries and not self._in_flight:
            self._retries.sort(key=lambda batch: batch.number)
            self._waiting.extendleft(reversed(self._retries))
            self._retries.clear()


def _too_late_to_retry(batch: Batch, now_s: float) -> bool:
    """Return whether a batch that is certainly not stored should be left to expire. See LAST_TRY_S."""
    refused = batch.last_error is not None and not batch.maybe_stored
    return refused and batch.deadline_s - now_s < LAST_TRY_S


def _unknown(batch: Batch, cause: PlaitError | None = None) -> OutcomeUnknown:
    if cause is not None:
        return OutcomeUnknown(
            f"A batch of {plural(batch.count, 'record')} got no response: it may or may not be stored. The last "
            f"retry failed: {cause_of(cause)}",
            records=batch.count,
        )
    return OutcomeUnknown(
        f"A batch of {plural(batch.count, 'record')} got no response: it may or may not be stored. Publish it "
        "again only if duplicates are acceptable, or use an idempotent producer with a longer deadline.",
        records=batch.count,
    )


def _deadline_error(batch: Batch) -> PlaitError:
    if batch.maybe_stored:
        return _unknown(batch, batch.last_error)
    if batch.last_error is not None and not isinstance(batch.last_error, SequenceOutOfOrder):
        return batch.last_error
    return TimedOut(
        f"A batch of {plural(batch.count, 'record')} could not be sent within its deadline; it was not stored. "
        "Check that the broker can be reached, or allow more time with `deadline_s`.",
        records=batch.count,
    )
