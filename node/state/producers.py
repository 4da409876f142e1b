"""Idempotent producers: a retried batch is stored once.

This implements Kafka's per-partition semantics (KIP-98, KIP-360). A batch carries the sequence number of its first
record and must follow the producer's previous batch without a gap. A retry of any of the last REMEMBERED_BATCHES
batches gets the original result.

Where Kafka versions differ:
- An unknown producer may start at any sequence number, as in Kafka 2.5 and later, because its entry may have
  expired.
- A new epoch starts at sequence 0.
- A batch older than the remembered ones is out of order, because its outcome is no longer known.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Any, Protocol

from msgspec import Struct

from plait.wire.errors import OutcomeUnknown, ProducerFenced, SequenceOutOfOrder
from replication.machine.interface import STEP_ITEMS, NewerVersion, Steps, gather_steps
from replication.machine.snapshot_rows import pack_rows, unpack_rows

REMEMBERED_BATCHES = 5
"""Batches remembered per producer: max.in.flight.requests.per.connection of an idempotent Kafka producer."""
PRODUCERS_MAX = 10_000
"""Maximum producers remembered per partition. The least recently active is evicted first."""
RETRYING_PRODUCERS_MAX = 100_000
"""The table grows up to this size before it evicts a producer that may still retry."""
RETRY_MS = 15 * 60_000
"""How long a producer may still retry a batch. Kafka's delivery.timeout.ms is 2 minutes by default."""
PRODUCER_IDLE_MS_MAX = 24 * 3600 * 1000
"""How long an idle producer is remembered (Kafka's producer.id.expiration.ms)."""
SEQUENCES = 1 << 31
"""Sequence numbers are counted modulo this: 2**31 - 1 is followed by 0."""

SNAPSHOT_FORMAT = 2
"""Format 1 differs only in that its rows are never packed."""


class New(Struct, frozen=True):
    """The batch was not seen before and is in order."""


class Duplicate(Struct, frozen=True):
    """The batch is already stored."""

    base_offset: int


class InFlight(Struct, frozen=True):
    """The batch is already proposed but not yet committed."""

    key: tuple[int, int, int]
    """(producer id, epoch, first sequence number)."""


NEW = New()

RecentBatch = tuple[int, int, int]
"""(first sequence number, last sequence number, base offset) of a batch."""


class Sequenced(Protocol):
    """The batch header fields that sequence checks need."""

    @property
    def producer_id(self) -> int: ...

    @property
    def producer_epoch(self) -> int: ...

    @property
    def base_sequence(self) -> int:
        """The sequence number of the batch's first record."""

    @property
    def count(self) -> int:
        """The number of records in the batch."""


class Producer(Struct):
    """The epoch and recent batches of one idempotent producer."""

    epoch: int
    batches: tuple[RecentBatch, ...]
    """The most recent batches, newest last. Never empty."""
    last_active_ms: int

    def find(self, epoch: int, first: int, last: int) -> int | None:
        """Return the base offset of the remembered batch with this epoch and sequence range, if any."""
        if epoch == self.epoch:
            for batch_first, batch_last, base_offset in self.batches:
                if batch_first == first and batch_last == last:
                    return base_offset
        return None


def last_sequence(first: int, count: int) -> int:
    """Return the sequence number of a batch's last record, wrapping around if needed."""
    return (first + count - 1) % SEQUENCES


class ProducerTable:
    """One partition's replicated producer state. Only `record` and `expire` change it."""

    __slots__ = ("_producers", "last_base_offset")

    def __init__(self) -> None:
        self._producers: OrderedDict[int, Producer] = OrderedDict()  # least recently active first
        self.last_base_offset = -1
        """The base offset of the last batch recorded by this instance, initially -1. Not replicated."""

    def __len__(self) -> int:
        return len(self._producers)

    def get(self, producer_id: int) -> Producer | None:
        """Return a producer's state, which the caller must not modify."""
        return self._producers.get(producer_id)

    def ids(self) -> list[int]:
        return list(self._producers)

    def check(self, producer_id: int, epoch: int, first_sequence: int, count: int) -> New | Duplicate:
        """Classify a batch as new or a duplicate. Raises ProducerFenced or SequenceOutOfOrder."""
        producer = self._producers.get(producer_id)
        if producer is None:
            return NEW
        stored = producer.find(epoch, first_sequence, last_sequence(first_sequence, count))
        if stored is not None:
            return Duplicate(stored)
        _, known_last, _ = producer.batches[-1]
        check_sequence(producer_id, producer.epoch, known_last, epoch, first_sequence)
        return NEW

    def record(
        self,
        producer_id: int,
        epoch: int,
        first_sequence: int,
        count: int,
        base_offset: int,
        log_time_ms: int,
        keeps_retrying: bool = False,
        keeps_idle: bool = False,
    ) -> None:
        """Remember a committed batch, and evict idle or excess producers.

        With `keeps_retrying`, the table grows to keep the producers that may still retry. With `keeps_idle`, all
        producers count as recently active, because the clock has jumped forward.
        """
        eviction_time_ms = 0 if keeps_idle else log_time_ms  # at time 0, no producer looks idle
        batch = (first_sequence, last_sequence(first_sequence, count), base_offset)
        producer = self._producers.get(producer_id)
        if producer is None:
            self._producers[producer_id] = Producer(epoch, (batch,), log_time_ms)
            self._evict(eviction_time_ms, keeps_retrying)
        else:
            if producer.epoch != epoch:
                producer.epoch = epoch
                producer.batches = ()
            kept_batches = producer.batches[-(REMEMBERED_BATCHES - 1) :]
            producer.batches = (*kept_batches, batch)
            producer.last_active_ms = log_time_ms
            self._producers.move_to_end(producer_id)
        self.last_base_offset = base_offset
        self.expire(eviction_time_ms)

    def _evict(self, log_time_ms: int, keeps_retrying: bool) -> None:
        """Evict up to two producers if the table is over its limit.

        This runs once for each new producer, so evicting two lets the table shrink again after a burst.
        """
        producers = self._producers
        excess = len(producers) - PRODUCERS_MAX
        for _ in range(min(2, excess)):
            oldest = next(iter(producers.values()))
            may_retry = keeps_retrying and oldest.last_active_ms > log_time_ms - RETRY_MS
            if may_retry and len(producers) <= RETRYING_PRODUCERS_MAX:
                return
            producers.popitem(last=False)

    def expire(self, log_time_ms: int) -> int:
        """Evict producers idle for PRODUCER_IDLE_MS_MAX, and return their number."""
        count = 0
        while self._producers:
            oldest = next(iter(self._producers.values()))
            if oldest.last_active_ms > log_time_ms - PRODUCER_IDLE_MS_MAX:
                break
            self._producers.popitem(last=False)
            count += 1
        return count

    def snapshot(self) -> Steps[list[Any]]:
        """Encode the table as [format, rows], least recently active producer first, yielding between chunks.

        A row has the producer id, epoch and log time, then first sequence, last sequence and offset per batch.
        """
        # Copy the fields now, because the table may change while the rows are encoded.
        copied = [
            (producer_id, producer.epoch, producer.last_active_ms, producer.batches)
            for producer_id, producer in self._producers.items()
        ]
        rows = map(_flat_row, copied)
        return gather_steps([SNAPSHOT_FORMAT, pack_rows(rows)])

    @classmethod
    def restored(cls, snapshot: Sequence[Any]) -> Steps[ProducerTable]:
        """Restore a snapshot, yielding between chunks. Raises NewerVersion for an unknown format."""
        version, producers = snapshot
        if version > SNAPSHOT_FORMAT:
            raise NewerVersion(
                f"producer table has format {version}, but this version reads up to {SNAPSHOT_FORMAT}; upgrade "
                "this node"
            )
        table = cls()
        for producer_id, epoch, log_time_ms, *flat in unpack_rows(producers):
            firsts = flat[0::3]
            lasts = flat[1::3]
            base_offsets = flat[2::3]
            batches = tuple(zip(firsts, lasts, base_offsets, strict=True))
            table._producers[producer_id] = Producer(epoch, batches, log_time_ms)
            if len(table) % STEP_ITEMS == 0:
                yield
        return table


def check_sequence(producer_id: int, known_epoch: int, known_last: int, epoch: int, first_sequence: int) -> None:
    """Check that a batch follows the producer's previous one. Raises ProducerFenced or SequenceOutOfOrder."""
    if epoch < known_epoch:
        raise ProducerFenced(
            f"producer {producer_id} sent epoch {epoch} but is fenced by epoch {known_epoch}; the batch "
            "was not stored: create a new producer",
            epoch=known_epoch,
        )
    expected = 0 if epoch > known_epoch else (known_last + 1) % SEQUENCES
    if first_sequence != expected:
        raise SequenceOutOfOrder(
            f"producer {producer_id} sent sequence number {first_sequence}, expected {expected}; the "
            "batch was not stored: create a new producer",
            expected=expected,
            got=first_sequence,
        )


class SpeculativeProducers:
    """The leader's view of producers: the replicated table plus batches proposed but not yet applied.

    Proposals are applied in order, so a batch counts as applied once the table has reached its base offset.
    """

    __slots__ = ("_order", "_proposed", "_table")

    def __init__(self, table: ProducerTable) -> None:
        self._table = table
        # Maps a producer id to the (epoch, first sequence, last sequence) of each of its proposed batches.
        # A producer without any has no entry.
        self._proposed: dict[int, list[tuple[int, int, int]]] = {}
        self._order: list[tuple[int, int]] = []  # (base offset, producer id), ascending

    def __len__(self) -> int:
        """Count the batches proposed but not yet applied."""
        self.drop_applied()
        return len(self._order)

    def find(self, header: Sequenced) -> Duplicate | InFlight | None:
        """Look up a batch among the stored and proposed ones, without checking the sequence order."""
        if self._order:
            self.drop_applied()
        producer_id = header.producer_id
        epoch = header.producer_epoch
        first = header.base_sequence
        last = last_sequence(first, header.count)
        proposed = self._proposed.get(producer_id)
        if proposed is not None and (epoch, first, last) in proposed:
            return InFlight((producer_id, epoch, first))
        producer = self._table.get(producer_id)
        stored = producer.find(epoch, first, last) if producer is not None else None
        return Duplicate(stored) if stored is not None else None

    def check(self, header: Sequenced) -> New | Duplicate | InFlight:
        """Classify a batch as new, duplicate or in flight. Raises ProducerFenced or SequenceOutOfOrder."""
        if self._order:
            self.drop_applied()
        producer_id = header.producer_id
        proposed = self._proposed.get(producer_id)
        if proposed is not None:
            if (original := self.find(header)) is not None:
                return original
            known_epoch, _, known_last = proposed[-1]
            check_sequence(producer_id, known_epoch, known_last, header.producer_epoch, header.base_sequence)
            return NEW
        return self._table.check(producer_id, header.producer_epoch, header.base_sequence, header.count)

    def begin(self, header: Sequenced, base_offset: int) -> None:
        """Register a batch that is about to be proposed at `base_offset`.

        Raises ProducerFenced or SequenceOutOfOrder. Raises OutcomeUnknown for a duplicate that `find` would have
        reported; the producer can safely retry it.
        """
        producer_id = header.producer_id
        if self.check(header) is not NEW:
            raise OutcomeUnknown(
                f"producer {producer_id} sent the batch with sequence number {header.base_sequence} "
                "twice, and the first copy is stored or in flight; this copy was not stored: retry to "
                "get the offset"
            )
        last = last_sequence(header.base_sequence, header.count)
        batch = (header.producer_epoch, header.base_sequence, last)
        self._proposed.setdefault(producer_id, []).append(batch)
        self._order.append((base_offset, producer_id))

    def are_next(self, records: Iterable[tuple[int, int, int]]) -> bool:
        """Return whether each (producer id, epoch, sequence number) is the next that its producer may send.

        The answer is also False if a producer occurs twice, or has another batch in flight.
        """
        self.drop_applied()
        busy_producers = set(self._proposed)
        for producer_id, epoch, sequence in records:
            if producer_id in busy_producers:
                return False
            known = self._table.get(producer_id)
            if known is not None:
                _, known_last, _ = known.batches[-1]
                if epoch != known.epoch or sequence != (known_last + 1) % SEQUENCES:
                    return False
            busy_producers.add(producer_id)
        return True

    def begin_each(self, records: Iterable[tuple[int, int, int]], base_offset: int) -> None:
        """Register a batch in which each record has its own producer. `are_next` must just have accepted them."""
        for offset, (producer_id, epoch, sequence) in enumerate(records, base_offset):
            self._proposed[producer_id] = [(epoch, sequence, sequence)]
            self._order.append((offset, producer_id))

    def withdraw(self) -> None:
        """Undo the last registration, because its batch will not be proposed."""
        _, producer_id = self._order.pop()
        proposed = self._proposed[producer_id]
        proposed.pop()
        if not proposed:
            del self._proposed[producer_id]

    def reset(self) -> None:
        """Forget all proposed batches after a change of Raft role."""
        self._proposed.clear()
        self._order.clear()

    def drop_applied(self) -> None:
        last_applied_offset = self._table.last_base_offset
        while self._order:
            base_offset, producer_id = self._order[0]
            if base_offset > last_applied_offset:
                break
            del self._order[0]
            proposed = self._proposed[producer_id]
            proposed.pop(0)
            if not self._order:
                self.reset()  # that was the last batch; unlike `del`, clearing frees the dict's memory
            elif not proposed:
                del self._proposed[producer_id]


def _flat_row(producer: tuple[int, int, int, tuple[RecentBatch, ...]]) -> tuple[int, ...]:
    producer_id, epoch, last_active_ms, batches = producer
    return (producer_id, epoch, last_active_ms, *chain.from_iterable(batches))
