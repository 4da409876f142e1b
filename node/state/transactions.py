"""One partition's replicated view of transactions: the open ones, their records and acks, and aborted ranges.

A transaction's records stay invisible until it commits, and the records it acknowledges stay locked. The
coordinator (cluster/transactions/table.py) decides the outcome and resends it until every partition confirms.

A producer id and a serial identify a transaction. Batches and acks carry only the epoch, and join the open
transaction of that epoch.

A transaction may begin here until `until_ms`, a deadline in log time that the coordinator sets. Its end is
remembered until the same deadline, as a "fence", so that a delayed begin cannot reopen it.

A large transaction ends in several steps. Each step has a "budget": roughly how many offset ranges it may update.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from msgspec import Struct, field

from cluster.model.subscription_settings import READ_UNCOMMITTED
from cluster.transactions.fences import Fences
from cluster.transactions.serials import epoch_of, fences_epoch
from node.delivery import transaction_locks
from node.delivery.attributes import RecordAttributes
from node.delivery.history import ABORTED, ACKED, DUPLICATE
from node.delivery.subscription import Settled, SharedSubscription
from node.state.compaction import CompactionState
from node.state.dedup import DedupTable
from node.structures.packed_ranges import PackedRanges
from node.structures.ranges import normalize
from plait.wire.batch.header import BatchHeader
from plait.wire.errors import BadRequest, LimitReached, Overloaded, PlaitError, ProducerFenced, TransactionAborted
from replication.machine.interface import STEP_ITEMS, Steps, gather_steps
from replication.machine.snapshot_rows import pack_rows, unpack_rows


@dataclass(frozen=True, slots=True)
class Limits:
    """What one partition allows. All replicas must check the same values, so released ones can never change."""

    open: int
    """Transactions that are open at the same time."""
    ranges: int
    """Separate offset ranges of one transaction. A topic needs up to 32 bytes for each."""
    aborted_ranges: int
    """Aborted ranges of a topic, at 16 bytes each. At the limit, transactions are refused until a trim."""
    fences: int
    """Ended transactions that are remembered in order to fence their delayed requests."""
    held_records: int | None = None
    """Uncommitted records. One transaction may have this many. None may begin while the total is this high."""
    held_ranges: int | None = None
    """No transaction may begin while the open ones together have this many offset ranges."""


LIMITS = Limits(open=10_000, ranges=10_000_000, aborted_ranges=10_000_000, fences=1_000_000)
LEVEL_6_LIMITS = Limits(
    open=1_000, ranges=2_000, aborted_ranges=1_000_000, fences=200_000, held_records=1_000_000, held_ranges=5_000
)
"""Replay only: the limits of a transaction that began in a log from below feature level 7."""
UNLIMITED_BUDGET = 1 << 30
"""A budget large enough to end any transaction in one step."""
RETRY_MS = 100
"""The retry delay suggested to a client that hits one of these limits."""


class OpenTransaction(Struct):
    serial: int
    opened_ms: int
    until_ms: int
    has_level_7: bool = False
    """Whether it began at LEVEL_7 or later, which selects its limits and its snapshot format."""
    records: PackedRanges = field(default_factory=PackedRanges)
    """The offsets of published records."""
    delayed: deque[tuple[int, int, int]] = field(default_factory=deque)
    """(first, last, delivery time) of records published with a delay."""
    dedup_ids: deque[tuple[str, int, int]] = field(default_factory=deque)
    """(deduplication id, offset, expiry) of published records. The ids take effect on commit."""
    acked: dict[str, PackedRanges] = field(default_factory=dict)
    """The offsets of acknowledged records, by subscription."""

    published: int = 0
    """The number of published records."""
    attribute_runs: int = 0
    """The number of published ranges with delivery attributes. Each counts toward `Limits.ranges`."""
    committed: bool | None = None
    """True if committed, False if aborted, or None until the coordinator's decision arrives."""

    @property
    def limits(self) -> Limits:
        return LIMITS if self.has_level_7 else LEVEL_6_LIMITS

    @property
    def range_count(self) -> int:
        """The number of offset ranges that a commit or abort must update."""
        return len(self.records) + self.attribute_runs + sum(map(len, self.acked.values()))

    def next_records(self) -> tuple[int, int, int]:
        """Return the next published offset range to commit or abort, as (first, last, delivery time).

        All its records have that delivery time, which is 0 if they have no delay.
        """
        first, last = next(iter(self.records))
        if not self.delayed:
            return first, last, 0
        delayed_first, delayed_last, deliver_at_ms = self.delayed[0]
        if delayed_first <= first:
            return first, min(last, delayed_last), deliver_at_ms
        return first, min(last, delayed_first - 1), 0

    def forget_records(self, first: int, last: int) -> None:
        """Stop tracking the oldest published records, first..last, once they are committed or aborted."""
        self.published -= last - first + 1
        self.records.remove([(first, last)])
        if self.delayed:
            _, delayed_last, _ = self.delayed[0]
            if delayed_last <= last:
                self.delayed.popleft()

    def snapshot(self, producer_id: int) -> Steps[list[Any]]:
        """Capture the transaction as a row, and encode it in steps. One from below level 7 has plain lists."""
        encode_ranges: Callable[[PackedRanges], Any] = PackedRanges.snapshot if self.has_level_7 else list
        encode_rows: Callable[[list[Any]], Any] = pack_rows if self.has_level_7 else list
        return gather_steps(
            [
                producer_id,
                self.serial,
                self.opened_ms,
                self.until_ms,
                encode_ranges(self.records),
                encode_rows(list(self.delayed)),
                encode_rows(list(self.dedup_ids)),
                [[name, encode_ranges(self.acked[name])] for name in sorted(self.acked)],
                self.attribute_runs,
                self.committed,
            ]
        )

    @classmethod
    def restored(cls, row: Sequence[Any], held: PackedRanges) -> Steps[OpenTransaction]:
        """Rebuild a transaction from its row without the producer id, and add its records to `held`."""
        serial, opened_ms, until_ms, records, delayed, dedup_ids, acked, attribute_runs, committed = row
        has_level_7 = isinstance(records, bytes)  # the older format has a list
        decode_ranges: Callable[[Any], PackedRanges] = PackedRanges.restored if has_level_7 else PackedRanges
        transaction = cls(serial, opened_ms, until_ms, has_level_7, decode_ranges(records))
        transaction.acked = {name: decode_ranges(encoded) for name, encoded in acked}
        transaction.attribute_runs = attribute_runs
        transaction.committed = committed
        for number, (first, last) in enumerate(transaction.records):
            transaction.published += last - first + 1
            held.add(first, last)
            if number % STEP_ITEMS == 0:
                yield
        # Each item is one row, or a chunk of rows encoded as bytes. `unpack_rows` takes both.
        for chunk in delayed:
            transaction.delayed.extend(map(tuple, unpack_rows([chunk])))
            yield
        for chunk in dedup_ids:
            transaction.dedup_ids.extend(map(tuple, unpack_rows([chunk])))
            yield
        return transaction


_NO_FENCES = Fences()
"""Shared by the partitions that never took part in a transaction."""


class Transactions:
    __slots__ = (
        "_compaction",
        "_dedup",
        "_fences",
        "_is_queue",
        "_shared",
        "aborted",
        "held",
        "held_records",
        "on_aborted",
        "open",
    )

    def __init__(
        self,
        is_queue: bool,
        shared: Mapping[str, SharedSubscription],
        dedup: DedupTable,
        compaction: CompactionState,
    ) -> None:
        """Keep `shared` as a live view of the partition's subscriptions.

        A queue's subscription locks transactional records as they are stored. A topic's subscriptions may lag, so
        they find such records on reaching them.
        """
        self._is_queue = is_queue
        self.open: dict[int, OpenTransaction] = {}
        """Open transactions by producer id."""
        self.aborted = PackedRanges()
        """Offsets of aborted records, which readers must skip. Always empty for a queue."""
        self.held = PackedRanges()
        """Offsets published by open transactions."""
        self.held_records = 0
        """The number of offsets in `held`."""
        self.on_aborted: Callable[[int, int], None] | None = None
        """Tells the test controls the first and last offset of aborted records."""
        self._fences = _NO_FENCES
        self._shared = shared
        self._dedup = dedup
        self._compaction = compaction

    def last_stable_offset(self, next_offset: int) -> int:
        """Return the last stable offset: the first offset of any open transaction, or else `next_offset`."""
        first = self.held.first
        return next_offset if first is None else first

    @property
    def is_used(self) -> bool:
        """Whether a transaction has ever ended here. The fence of the last one is never dropped."""
        return bool(self._fences)

    # Commands

    def begin(
        self, log_time_ms: int, producer_id: int, serial: int, until_ms: int, has_level_7: bool = False
    ) -> PlaitError | None:
        """Open a transaction in this partition, idempotently. Return an error if it is refused."""
        existing = self.open.get(producer_id)
        if existing is not None and existing.serial == serial and existing.committed is None:
            return None  # a retry
        refused = self.check_begin(
            log_time_ms, producer_id, serial, until_ms, LIMITS if has_level_7 else LEVEL_6_LIMITS
        )
        if refused is None:
            self.open[producer_id] = OpenTransaction(serial, log_time_ms, until_ms, has_level_7)
        return refused

    def begin_checked(self, log_time_ms: int, producer_id: int, serial: int, until_ms: int) -> None:
        """Like `begin`, but without the limits, which the leader has already checked with `check_begin`.

        The transaction's first batch follows in the log, so a refusal here would lose records of a transaction
        that may commit. The transaction is therefore opened unless it has already ended, or its producer has
        another one open.
        """
        if producer_id not in self.open and serial > self._fences.last_ended(producer_id):
            self.open[producer_id] = OpenTransaction(serial, log_time_ms, until_ms, has_level_7=True)

    def check_begin(
        self, log_time_ms: int, producer_id: int, serial: int, until_ms: int, limits: Limits = LIMITS
    ) -> PlaitError | None:
        refused = self._fences.check_open(log_time_ms, producer_id, serial, until_ms)
        if refused is not None:
            return refused
        if producer_id in self.open:
            return Overloaded(
                "the producer's previous transaction is still ending in this partition; try again",
                reason="transaction",
                retry_after_ms=RETRY_MS,
            )
        held_ranges = (
            sum(transaction.range_count for transaction in self.open.values()) if limits.held_ranges else 0
        )
        for used, limit, what in (
            (len(self.open), limits.open, "open transactions"),
            (self.held_records, limits.held_records, "uncommitted records"),
            (held_ranges, limits.held_ranges, "uncommitted offset ranges"),
            (len(self.aborted), limits.aborted_ranges, "aborted offset ranges"),
            (len(self._fences), limits.fences, "recently ended transactions"),
        ):
            if limit is not None and used >= limit:
                return Overloaded(
                    f"the partition has {used:,} {what}, and the limit is {limit:,}; nothing was done; try again",
                    reason="transactions",
                    retry_after_ms=RETRY_MS,
                )
        return None

    def ack(
        self, producer_id: int, epoch: int, subscription: str, items: Sequence[Sequence[int]]
    ) -> Settled | PlaitError:
        """Acknowledge leased records in a transaction, idempotently: all, or none if any lease is lost.

        Each item is (lease id, first offset, last offset).
        """
        transaction = self._find(producer_id, epoch)
        if transaction is None:
            return _not_open(producer_id, epoch)
        all_acked = transaction.acked.get(subscription, PackedRanges())
        requested = normalize((first, last) for _, first, last in items)
        # Check the limit on ranges. A new range merges with the acknowledged ones that it overlaps or touches.
        # For example, acking 5..6 next to the acknowledged 1..4 gives 1..6, which adds no range.
        touching: list[tuple[int, int]] = []
        for first, last in requested:
            touching += all_acked.overlapping(first - 1, last + 1)
        nearby_acked = normalize(touching)
        merged = normalize((*nearby_acked, *requested))
        added_ranges = len(merged) - len(nearby_acked)
        if transaction.range_count + added_ranges > transaction.limits.ranges:
            return _too_large(transaction, "this partition", "nothing was acknowledged")
        shared = self._shared.get(subscription)
        if shared is None:
            return Settled(records=0, lost=requested)
        # A retry repeats records that are in `nearby_acked`. They have no lease any more, but are not lost.
        locked, lost = transaction_locks.lock_acked(shared, items, nearby_acked)
        for first, last in locked:
            # At the subscription's first ack, `all_acked` is new. It is stored only once it gets a range.
            transaction.acked[subscription] = all_acked
            all_acked.add(first, last)
        acked_count = 0 if lost else sum(last - first + 1 for _, first, last in items)
        return Settled(acked_count, lost)

    def end(
        self,
        log_time_ms: int,
        producer_id: int,
        serial: int,
        committed: bool,
        until_ms: int,
        budget: int = UNLIMITED_BUDGET,
    ) -> bool:
        """Apply the coordinator's outcome to about `budget` ranges, and return whether more remain.

        The first call fixes the outcome and closes the transaction to further records and acks.
        """
        if not self._fences:  # an empty table may be the shared _NO_FENCES, which must not be changed
            self._fences = Fences()
        self._fences.end(log_time_ms, producer_id, serial, until_ms)
        transaction = self.open.get(producer_id)
        if transaction is None:
            return False
        open_serial = transaction.serial
        if open_serial > serial:  # a delayed outcome of an earlier transaction
            return False
        if transaction.committed is None:
            # If the outcome is that of a later transaction, this one was left behind, and is aborted.
            transaction.committed = committed and open_serial == serial
        budget = self._deduplicate(log_time_ms, transaction, budget)
        budget = self._release_published(log_time_ms, transaction, budget)
        self._release_acked(log_time_ms, transaction, budget)
        if transaction.records or transaction.acked:
            return True
        del self.open[producer_id]
        return False

    # Batches

    def is_open(self, producer_id: int, epoch: int) -> bool:
        return self._find(producer_id, epoch) is not None

    def check(self, name: str, header: BatchHeader, attribute_runs: int = 0) -> None:
        """Check that a batch can be stored. Raises TransactionAborted, ProducerFenced or LimitReached.

        `name` is only for error messages. `attribute_runs` counts the batch's ranges with delivery attributes.
        """
        transaction = self._find(header.producer_id, header.producer_epoch)
        if transaction is None:
            if fences_epoch(self.newest_serial(header.producer_id), header.producer_epoch):
                raise ProducerFenced(
                    f"epoch {header.producer_epoch} of producer {header.producer_id} is fenced: its transaction "
                    "timed out or another producer took its id; the batch was not stored: create a new producer"
                )
            raise _not_open(header.producer_id, header.producer_epoch)
        limits = transaction.limits
        too_many_ranges = transaction.range_count + max(1, attribute_runs) > limits.ranges
        too_many_records = limits.held_records is not None and transaction.published >= limits.held_records
        if too_many_ranges or too_many_records:
            raise _too_large(transaction, name, "the batch was not stored")

    def store(self, header: BatchHeader, attributes: Sequence[RecordAttributes]) -> None:
        """Track a stored transactional batch. `attributes` must use log offsets."""
        first = header.base_offset
        last = header.last_offset
        transaction = self._find(header.producer_id, header.producer_epoch)
        if transaction is None:  # the transaction's end was in flight when the leader accepted the batch
            self._mark_aborted(first, last)
            for shared in self._caught_up(first):
                shared.skip(first, last, ABORTED)
            return
        transaction.records.add(first, last)
        transaction.published += header.count
        transaction.attribute_runs += len(attributes)
        self.held.add(first, last)
        self.held_records += header.count
        for attrs in attributes:
            if attrs.deliver_at_ms:
                transaction.delayed.append((attrs.first, attrs.last, attrs.deliver_at_ms))
            if attrs.dedup:
                transaction.dedup_ids.append((attrs.dedup, attrs.first, attrs.dedup_until_ms))
        for shared in self._caught_up(first):
            transaction_locks.lock_published(shared, first, last, attributes if self._is_queue else ())

    # Retention and subscriptions

    def trim(self, start_offset: int) -> None:
        """Forget aborted ranges below the log's new start offset."""
        self.aborted.remove([(0, start_offset - 1)])

    def reset_subscription(self, subscription: str) -> None:
        """Hide uncommitted records from a topic's subscription after its creation or a seek.

        Its pending transactional acks are dropped, because those records may be redelivered to other consumers.
        """
        for transaction in self.open.values():
            transaction.acked.pop(subscription, None)
        self._shared[subscription].uncommitted = (self.aborted, self.held)

    # Helpers

    def _find(self, producer_id: int, epoch: int) -> OpenTransaction | None:
        """Return the transaction if it still accepts records and acks."""
        transaction = self.open.get(producer_id)
        if transaction is None:
            return None
        if epoch_of(transaction.serial) != epoch or transaction.committed is not None:
            return None
        return transaction

    def newest_serial(self, producer_id: int) -> int:
        transaction = self.open.get(producer_id)
        open_serial = -1 if transaction is None else transaction.serial
        return max(self._fences.last_ended(producer_id), open_serial)

    def _mark_aborted(self, first: int, last: int) -> None:
        if self.on_aborted is not None:
            self.on_aborted(first, last)
        if not self._is_queue:
            self.aborted.add(first, last)

    def _caught_up(self, offset: int) -> list[SharedSubscription]:
        """Return the subscriptions that have read up to `offset` and must not deliver uncommitted records.

        A topic's subscription that is further behind skips such records when it reaches them, by looking them up
        in its `uncommitted`. A queue's subscription, whose `uncommitted` is None, is always included.
        """
        isolated = (shared for shared in self._shared.values() if shared.rules.isolation != READ_UNCOMMITTED)
        return [shared for shared in isolated if shared.uncommitted is None or shared.window.end >= offset]

    def _deduplicate(self, log_time_ms: int, transaction: OpenTransaction, budget: int) -> int:
        """Check up to `budget` committed deduplication ids and drop duplicates. Return the unused budget."""
        while budget > 0 and transaction.committed and transaction.dedup_ids:
            dedup_id, offset, until_ms = transaction.dedup_ids.popleft()
            budget -= 1
            if self._dedup.is_duplicate(dedup_id, offset, log_time_ms, until_ms):
                if not self._is_queue:
                    self._compaction.remove_duplicate(offset)
                for shared in self._shared.values():
                    transaction_locks.finish_locked(shared, offset, offset, DUPLICATE)
        return budget

    def _release_published(self, log_time_ms: int, transaction: OpenTransaction, budget: int) -> int:
        """Make published records visible on commit, or discard them on abort. Return the remaining budget."""
        while budget > 0 and transaction.records:
            first, last, deliver_at_ms = transaction.next_records()
            for shared in self._shared.values():
                # Shorten the range to what this subscription can update within the budget.
                last = min(last, shared.chunk_end(first, budget) - 1)
            budget -= max(1, sum(shared.cost(first, last) for shared in self._shared.values()))
            transaction.forget_records(first, last)
            self.held.remove([(first, last)])
            self.held_records -= last - first + 1
            if not transaction.committed:
                self._mark_aborted(first, last)
            for shared in self._shared.values():
                if transaction.committed:
                    transaction_locks.commit_published(shared, log_time_ms, first, last, deliver_at_ms)
                else:
                    transaction_locks.finish_locked(shared, first, last, ABORTED)
        return budget

    def _release_acked(self, log_time_ms: int, transaction: OpenTransaction, budget: int) -> None:
        """Apply the transaction's acks on commit, or requeue the records on abort, for about `budget` ranges."""
        while budget > 0 and transaction.acked:
            subscription = min(transaction.acked)  # dict order may differ on a restored replica
            ranges = transaction.acked[subscription]
            shared = self._shared.get(subscription)
            if not ranges or shared is None:
                del transaction.acked[subscription]
                continue
            first, last = next(iter(ranges))
            last = min(last, shared.chunk_end(first, budget) - 1)
            budget -= shared.cost(first, last)
            ranges.remove([(first, last)])
            if transaction.committed:
                transaction_locks.finish_locked(shared, first, last, ACKED)
            else:
                transaction_locks.requeue_acked(shared, log_time_ms, first, last)

    # Snapshots

    def snapshot(self) -> Steps[list[Any]]:
        """Encode the state for a snapshot, yielding between chunks. The list is empty if there is none."""
        if not (self.open or self.aborted or self._fences):
            return gather_steps([])
        rows = gather_steps(
            [transaction.snapshot(producer_id) for producer_id, transaction in sorted(self.open.items())]
        )
        return gather_steps([rows, self.aborted.snapshot(), self._fences.snapshot()])

    def restore(self, snapshot: Sequence[Any]) -> Steps[None]:
        """Restore a snapshot, yielding between chunks so the event loop is not blocked."""
        rows, aborted, fences = snapshot or ([], b"", [])
        self.open = {}
        self.held = PackedRanges()
        for producer_id, *row in rows:
            self.open[producer_id] = yield from OpenTransaction.restored(row, self.held)
        self.held_records = sum(transaction.published for transaction in self.open.values())
        self.aborted = PackedRanges.restored(aborted)
        self._fences = yield from Fences.restored(fences)
        if not self._is_queue:
            for shared in self._shared.values():
                shared.uncommitted = (self.aborted, self.held)


def _not_open(producer_id: int, epoch: int) -> TransactionAborted:
    return TransactionAborted(
        f"the transaction of producer {producer_id}, epoch {epoch} is not open in this partition: it has "
        "ended or never included the partition; nothing was done: begin a new transaction",
        epoch=epoch,
    )


def _too_large(transaction: OpenTransaction, name: str, outcome: str) -> PlaitError:
    limits = transaction.limits
    records = "" if limits.held_records is None else f"{limits.held_records:,} records or "
    error_class = LimitReached if transaction.has_level_7 else BadRequest
    return error_class(
        f"the transaction has {transaction.published:,} records in {transaction.range_count:,} separate offset "
        f"ranges of {name}, and would exceed {records}{limits.ranges:,} ranges; {outcome}: abort the "
        "transaction, and publish larger batches or commit more often",
        reason="transaction_ranges",
    )
