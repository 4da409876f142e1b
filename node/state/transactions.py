"""One partition's replicated view of transactions: the open ones, their records and acks, and aborted ranges.

A transaction's records stay invisible until it commits, and the records it acknowledges stay locked. The
coordinator (cluster/transactions/table.py) decides the outcome and resends it until every partition confirms.

A producer id and a serial (cluster/transactions/serials.py) identify a transaction, and a batch joins the open
transaction of its epoch. A transaction may begin here until a deadline in log time, set by the coordinator. Its
end is remembered until the same deadline, so that a delayed begin cannot reopen it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import Any

from cluster.transactions.fences import Fences
from cluster.transactions.serials import epoch_of, fences_epoch
from node.delivery import transaction_locks
from node.delivery.attributes import RecordAttributes
from node.delivery.history import ABORTED, ACKED, DUPLICATE
from node.delivery.subscription import Settled, SharedSubscription
from node.state.dedup import DedupTable
from node.structures.packed_ranges import PackedRanges
from node.structures.ranges import Range, extend, normalize
from plait.wire.errors import BadRequest, Overloaded, PlaitError, ProducerFenced, TransactionAborted
from plait.wire.header import BatchHeader
from replication.machine.interface import Steps, gather_steps

OPEN_MAX = 1_000
"""Maximum open transactions per partition."""
HELD_RECORDS_MAX = 1_000_000
"""The total of uncommitted records at which a partition refuses new transactions. Also the limit for a single
transaction.
"""
HELD_RANGES_MAX = 5_000
"""The total of open transactions' ranges at which a partition refuses new transactions."""
TRANSACTION_RANGES_MAX = 2_000
"""Maximum separate ranges of one transaction in a partition. Ending the transaction touches each one."""
UNLIMITED_BUDGET = 1 << 30
"""A budget large enough to end any transaction in one step."""
ABORTED_MAX = 1_000_000
"""Maximum aborted ranges, of 16 bytes each, in a topic partition. At the limit, new transactions are refused until
retention removes some.
"""
FENCES_MAX = 200_000
"""Maximum ended transactions remembered in order to fence their delayed requests."""
RETRY_MS = 100
"""The retry delay suggested to a client that hits one of these limits."""


@dataclass(slots=True)
class OpenTransaction:
    epoch: int
    """The serial."""
    opened_ms: int
    until_ms: int
    records: list[Range] = field(default_factory=list)
    """The normalized ranges of published records."""
    delayed: list[tuple[int, int, int]] = field(default_factory=list)
    """(first, last, delivery time) of records published with a delay."""
    dedup_ids: list[tuple[str, int, int]] = field(default_factory=list)
    """(deduplication id, offset, expiry) of published records. The ids take effect on commit."""
    acked: dict[str, list[Range]] = field(default_factory=dict)
    """The normalized ranges of acknowledged records, by subscription."""

    published: int = 0
    """The number of published records."""
    attribute_runs: int = 0
    """The number of published ranges with delivery attributes. Each counts toward TRANSACTION_RANGES_MAX."""
    committed: bool | None = None
    """True if committed, False if aborted, or None until the coordinator's decision arrives."""

    @property
    def range_count(self) -> int:
        """The number of offset ranges that a commit or abort must update."""
        return len(self.records) + self.attribute_runs + sum(map(len, self.acked.values()))

    def next_records(self) -> tuple[int, int, int]:
        """Return the next published offset range to commit or abort, as (first, last, delivery time)."""
        (first, last), *_ = self.records
        low, high, deliver_at_ms = self.delayed[0] if self.delayed else (last + 1, last, 0)
        return (first, min(last, high), deliver_at_ms) if low <= first else (first, min(last, low - 1), 0)

    def forget_records(self, first: int, last: int) -> None:
        """Stop tracking the oldest published records, first..last, once they are committed or aborted."""
        self.published -= last - first + 1
        _trim_first(self.records, last)
        if self.delayed and self.delayed[0][1] <= last:
            del self.delayed[0]


class Transactions:
    def __init__(self, is_queue: bool, shared: Mapping[str, SharedSubscription], dedup: DedupTable) -> None:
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
        self._fences = Fences()
        self._shared = shared
        self._dedup = dedup

    def last_stable_offset(self, next_offset: int) -> int:
        """Return the last stable offset: the first offset of any open transaction, or else `next_offset`."""
        first = self.held.first
        return next_offset if first is None else first

    @property
    def held_records(self) -> int:
        """The number of records published by open transactions."""
        return sum(each.published for each in self.open.values())

    @property
    def is_used(self) -> bool:
        """Whether a transaction has ever ended here. The fence of the last one is never dropped."""
        return bool(self._fences)

    # Commands

    def begin(self, log_time_ms: int, producer_id: int, epoch: int, until_ms: int) -> PlaitError | None:
        """Open a transaction in this partition, idempotently. Return an error if it is refused."""
        existing = self.open.get(producer_id)
        if existing is not None and existing.epoch == epoch and existing.committed is None:
            return None
        refused = self._fences.check_open(log_time_ms, producer_id, epoch, until_ms)
        if refused is not None:
            return refused
        if (
            existing is not None  # an earlier epoch is still ending
            or len(self.open) >= OPEN_MAX
            or self.held_records >= HELD_RECORDS_MAX
            or sum(each.range_count for each in self.open.values()) >= HELD_RANGES_MAX
            or len(self.aborted) >= ABORTED_MAX
            or len(self._fences) >= FENCES_MAX
        ):
            return Overloaded(
                f"the partition is at a transaction limit: {len(self.open):,} open transactions, "
                f"{self.held_records:,} uncommitted records, {len(self._fences):,} recently ended "
                f"transactions, {len(self.aborted):,} aborted ranges; nothing was done; try again",
                reason="transactions",
                retry_after_ms=RETRY_MS,
            )
        self.open[producer_id] = OpenTransaction(epoch, log_time_ms, until_ms)
        return None

    def ack(
        self, producer_id: int, epoch: int, subscription: str, items: Sequence[Sequence[int]]
    ) -> Settled | PlaitError:
        """Acknowledge leased records in a transaction, idempotently: all, or none if any lease is lost."""
        transaction = self._find(producer_id, epoch)
        if transaction is None:
            return _not_open(producer_id, epoch)
        acked = transaction.acked.get(subscription, [])
        wanted = normalize((*acked, *((first, last) for _, first, last in items)))
        if transaction.range_count - len(acked) + len(wanted) > TRANSACTION_RANGES_MAX:
            return BadRequest(
                f"the transaction has {transaction.range_count:,} separate offset ranges in this partition, "
                f"and the limit is {TRANSACTION_RANGES_MAX:,}; nothing was acknowledged: abort it, and commit "
                "more often"
            )
        shared = self._shared.get(subscription)
        if shared is None:
            return Settled(0, normalize((first, last) for _, first, last in items))
        locked, lost = transaction_locks.lock_acked(shared, items, acked)
        if locked:
            transaction.acked[subscription] = normalize((*acked, *locked))
        return Settled(0 if lost else sum(last - first + 1 for _, first, last in items), lost)

    def end(
        self,
        log_time_ms: int,
        producer_id: int,
        epoch: int,
        committed: bool,
        until_ms: int,
        budget: int = UNLIMITED_BUDGET,
    ) -> bool:
        """Apply the coordinator's outcome to about `budget` ranges, and return whether more remain.

        The first call fixes the outcome and closes the transaction to further records and acks.
        """
        self._fences.end(log_time_ms, producer_id, epoch, until_ms)
        transaction = self.open.get(producer_id)
        if transaction is None or transaction.epoch > epoch:
            return False
        if transaction.committed is None:
            transaction.committed = committed and transaction.epoch == epoch
        budget = self._deduplicate(log_time_ms, transaction, budget)
        budget = self._release_published(log_time_ms, transaction, budget)
        self._release_acked(log_time_ms, transaction, budget)
        if transaction.records or transaction.acked:
            return True
        del self.open[producer_id]
        return False

    # Batches

    def check(self, name: str, header: BatchHeader, attribute_runs: int = 0) -> None:
        """Check that a batch can be stored. Raises TransactionAborted, ProducerFenced or BadRequest."""
        transaction = self._find(header.producer_id, header.producer_epoch)
        if transaction is None:
            if fences_epoch(self._newest_serial(header.producer_id), header.producer_epoch):
                raise ProducerFenced(
                    f"epoch {header.producer_epoch} of producer {header.producer_id} is fenced: its transaction "
                    "timed out or another producer took its id; the batch was not stored: create a new producer"
                )
            raise _not_open(header.producer_id, header.producer_epoch)
        if (
            transaction.range_count + max(1, attribute_runs) > TRANSACTION_RANGES_MAX
            or transaction.published >= HELD_RECORDS_MAX
        ):
            raise BadRequest(
                f"the transaction has {transaction.published:,} records in {transaction.range_count:,} offset "
                f"ranges of {name}, and the batch adds {max(1, attribute_runs):,} more ranges; the limits are "
                f"{HELD_RECORDS_MAX:,} records and {TRANSACTION_RANGES_MAX:,} ranges; the batch was not stored: "
                "abort the transaction, and publish larger batches or commit more often"
            )

    def store(self, header: BatchHeader, attributes: Sequence[RecordAttributes]) -> None:
        """Track a stored transactional batch. `attributes` must use log offsets."""
        first, last = header.base_offset, header.last_offset
        transaction = self._find(header.producer_id, header.producer_epoch)
        if transaction is None:  # the transaction's end was in flight when the leader accepted the batch
            self._mark_aborted(first, last)
            for shared in self._caught_up(first):
                shared.skip(first, last, ABORTED)
            return
        extend(transaction.records, first, last)
        transaction.published += header.count
        transaction.attribute_runs += len(attributes)
        self.held.add(first, last)
        for attrs in attributes:
            if attrs.deliver_at_ms:
                transaction.delayed.append((attrs.first, attrs.last, attrs.deliver_at_ms))
            if attrs.dedup:
                transaction.dedup_ids.append((attrs.dedup, attrs.first, attrs.dedup_until_ms))
        for shared in self._caught_up(first):
            transaction_locks.lock_published(shared, first, last, attributes)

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
        if transaction is None or epoch_of(transaction.epoch) != epoch or transaction.committed is not None:
            return None
        return transaction

    def _newest_serial(self, producer_id: int) -> int:
        transaction = self.open.get(producer_id)
        return max(self._fences.last_ended(producer_id), -1 if transaction is None else transaction.epoch)

    def _mark_aborted(self, first: int, last: int) -> None:
        if not self._is_queue:
            self.aborted.add(first, last)

    def _caught_up(self, offset: int) -> list[SharedSubscription]:
        """Return the subscriptions that have read up to `offset`. A queue's subscription is always included."""
        return [each for each in self._shared.values() if each.uncommitted is None or each.window.end >= offset]

    def _deduplicate(self, log_time_ms: int, transaction: OpenTransaction, budget: int) -> int:
        """Check up to `budget` committed deduplication ids and drop duplicates. Return the unused budget."""
        dedup_ids = transaction.dedup_ids[:budget] if transaction.committed else []
        for name, offset, until_ms in dedup_ids:
            if self._dedup.record(name, offset, log_time_ms, until_ms) is not None:
                for shared in self._shared.values():
                    transaction_locks.finish_locked(shared, offset, offset, DUPLICATE)
        del transaction.dedup_ids[: len(dedup_ids)]
        return budget - len(dedup_ids)

    def _release_published(self, log_time_ms: int, transaction: OpenTransaction, budget: int) -> int:
        """Make published records visible on commit, or discard them on abort. Return the remaining budget."""
        while budget > 0 and transaction.records:
            first, last, deliver_at_ms = transaction.next_records()
            last = min([last, *(shared.chunk_end(first, budget) - 1 for shared in self._shared.values())])
            budget -= sum(shared.cost(first, last) for shared in self._shared.values()) or 1
            transaction.forget_records(first, last)
            self.held.remove([(first, last)])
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
            ranges, shared = transaction.acked[subscription], self._shared.get(subscription)
            if not ranges or shared is None:
                del transaction.acked[subscription]
                continue
            first, last = ranges[0]
            last = min(last, shared.chunk_end(first, budget) - 1)
            budget -= shared.cost(first, last)
            _trim_first(ranges, last)
            if transaction.committed:
                transaction_locks.finish_locked(shared, first, last, ACKED)
            else:
                transaction_locks.requeue_acked(shared, log_time_ms, first, last)

    # Snapshots

    def snapshot(self) -> Steps[list[Any]]:
        """Encode the state for a snapshot, yielding between chunks. The list is empty if there is none."""
        if not (self.open or self.aborted or self._fences):
            return gather_steps([])
        rows = [
            [
                producer_id,
                each.epoch,
                each.opened_ms,
                each.until_ms,
                [list(piece) for piece in each.records],
                [list(piece) for piece in each.delayed],
                [list(name) for name in each.dedup_ids],
                [[name, [list(piece) for piece in each.acked[name]]] for name in sorted(each.acked)],
                each.attribute_runs,
                each.committed,
            ]
            for producer_id, each in sorted(self.open.items())
        ]
        return gather_steps([rows, self.aborted.snapshot(), self._fences.snapshot()])

    def restore(self, snapshot: Sequence[Any]) -> Steps[None]:
        """Restore a snapshot, yielding between chunks so the event loop is not blocked."""
        rows, aborted, fences = snapshot or ([], b"", [])
        self.open = {
            producer_id: OpenTransaction(
                epoch,
                opened_ms,
                until_ms,
                [(first, last) for first, last in records],
                [(first, last, when_ms) for first, last, when_ms in delayed],
                [(name, offset, until) for name, offset, until in dedup_ids],
                {name: [(first, last) for first, last in ranges] for name, ranges in acked},
                sum(last - first + 1 for first, last in records),
                *state,
            )
            for producer_id, epoch, opened_ms, until_ms, records, delayed, dedup_ids, acked, *state in rows
        }
        self.aborted = PackedRanges.restored(aborted)
        self.held = PackedRanges(normalize(chain.from_iterable(each.records for each in self.open.values())))
        self._fences = yield from Fences.restored(fences)
        for shared in self._shared.values() if not self._is_queue else ():
            shared.uncommitted = (self.aborted, self.held)


def _not_open(producer_id: int, epoch: int) -> TransactionAborted:
    return TransactionAborted(
        f"the transaction of producer {producer_id}, epoch {epoch} is not open in this partition: it has "
        "ended or never included the partition; nothing was done: begin a new transaction",
        epoch=epoch,
    )


def _trim_first(ranges: list[Range], until: int) -> None:
    """Remove the offsets up to and including `until` from the first range."""
    _, last = ranges[0]
    if last <= until:
        del ranges[0]
    else:
        ranges[0] = (until + 1, last)
