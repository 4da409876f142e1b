"""One partition's replicated view of transactions: the open ones, their records and acks, and aborted ranges.

A transaction's records stay invisible until it commits, and the records it acknowledges stay locked. The
coordinator (cluster/transactions/table.py) decides the outcome and resends it until every partition confirms.

A producer id and an epoch identify a transaction. It may begin here until a deadline in log time, set by the
coordinator. Its end is remembered until the same deadline, so that a delayed begin cannot reopen it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import Any

from cluster.transactions.fences import Fences
from node.delivery import transaction_locks
from node.delivery.attributes import Special
from node.delivery.history import ABORTED, ACKED, DUPLICATE
from node.delivery.subscription import Settled, SharedSubscription
from node.state.dedup import DedupTable
from node.structures.packed_ranges import PackedRanges
from node.structures.ranges import Range, count, extend, tidy
from plait.wire.errors import BadRequest, Overloaded, PlaitError, TransactionAborted
from plait.wire.header import BatchHeader
from replication.machine.interface import Steps, settled

OPEN_MAX = 1_000
"""Maximum open transactions per partition."""
HELD_RECORDS_MAX = 1_000_000
"""The total of uncommitted records at which a partition refuses new transactions. Also the limit for a single
transaction.
"""
HELD_PIECES_MAX = 5_000
"""The total of open transactions' ranges at which a partition refuses new transactions."""
PIECES_MAX = 2_000
"""Maximum separate ranges of one transaction in a partition. Ending the transaction touches each one."""
ALL_PIECES = 1 << 30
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
class Open:
    """A transaction that is open in this partition."""

    epoch: int
    opened_ms: int
    until_ms: int
    records: list[Range] = field(default_factory=list)
    """The normalized ranges of published records."""
    later: list[tuple[int, int, int]] = field(default_factory=list)
    """(first, last, delivery time) of records published with a delay."""
    names: list[tuple[str, int, int]] = field(default_factory=list)
    """(deduplication id, offset, expiry) of published records. The ids take effect on commit."""
    taken: dict[str, list[Range]] = field(default_factory=dict)
    """The normalized ranges of acknowledged records, by subscription."""

    published: int = 0
    """The number of published records."""
    wishes: int = 0
    """The number of attribute runs in the published records. Each counts as a separate range."""
    committed: bool | None = None
    """The outcome, or None until it is known. The records are then released in steps."""

    @property
    def pieces(self) -> int:
        """The number of separate ranges that ending the transaction touches."""
        return len(self.records) + self.wishes + sum(map(len, self.taken.values()))

    def next_records(self) -> tuple[int, int, int]:
        """Return the next published run to release as (first, last, delivery time)."""
        (first, last), *_ = self.records
        low, high, deliver_at_ms = self.later[0] if self.later else (last + 1, last, 0)
        return (first, min(last, high), deliver_at_ms) if low <= first else (first, min(last, low - 1), 0)

    def forget_records(self, first: int, last: int) -> None:
        """Remove a released prefix of the published records."""
        self.published -= last - first + 1
        _cut(self.records, last)
        if self.later and self.later[0][1] <= last:
            del self.later[0]


class Transactions:
    """The transactions of one partition."""

    def __init__(self, is_queue: bool, shared: Mapping[str, SharedSubscription], dedup: DedupTable) -> None:
        """Keep `shared` as a live view of the partition's subscriptions.

        A queue's subscription locks transactional records as they are stored. A topic's subscriptions may lag, so
        they find such records on reaching them.
        """
        self._is_queue = is_queue
        self.open: dict[int, Open] = {}
        """Open transactions by producer id."""
        self.aborted = PackedRanges()
        """Offsets of aborted records, which readers must skip. Always empty for a queue."""
        self.held = PackedRanges()
        """Offsets published by open transactions."""
        self._fences = Fences()
        self._shared = shared
        self._dedup = dedup

    def stable(self, next_offset: int) -> int:
        """Return the last stable offset: the first offset of any open transaction, or else `next_offset`."""
        first = self.held.first
        return next_offset if first is None else first

    @property
    def held_records(self) -> int:
        """The number of records published by open transactions."""
        return sum(each.published for each in self.open.values())

    # Commands

    def begin(self, stamp_ms: int, producer_id: int, epoch: int, until_ms: int) -> PlaitError | None:
        """Open a transaction in this partition, idempotently. Return an error if it is refused."""
        known = self.open.get(producer_id)
        if known is not None and known.epoch == epoch and known.committed is None:
            return None
        refused = self._fences.refuse(stamp_ms, producer_id, epoch, until_ms)
        if refused is not None:
            return refused
        if (
            known is not None  # an earlier epoch is still ending
            or len(self.open) >= OPEN_MAX
            or self.held_records >= HELD_RECORDS_MAX
            or sum(each.pieces for each in self.open.values()) >= HELD_PIECES_MAX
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
        self.open[producer_id] = Open(epoch, stamp_ms, until_ms)
        return None

    def take(
        self, producer_id: int, epoch: int, subscription: str, items: Sequence[Sequence[int]]
    ) -> Settled | PlaitError:
        """Acknowledge leased records in a transaction, idempotently: all, or none if any lease is lost."""
        transaction = self._find(producer_id, epoch)
        if transaction is None:
            return _over(producer_id, epoch)
        taken = transaction.taken.get(subscription, [])
        wanted = tidy((*taken, *((first, last) for _, first, last in items)))
        if transaction.pieces - len(taken) + len(wanted) > PIECES_MAX:
            return BadRequest(
                f"the transaction has {transaction.pieces:,} separate offset ranges in this partition, "
                f"and the limit is {PIECES_MAX:,}; nothing was acknowledged: abort it, and commit more "
                "often"
            )
        shared = self._shared.get(subscription)
        if shared is None:
            return Settled(0, tidy((first, last) for _, first, last in items))
        now, lost = transaction_locks.take(shared, items, taken)
        if now:
            transaction.taken[subscription] = tidy((*taken, *now))
        return Settled(0 if lost else sum(last - first + 1 for _, first, last in items), lost)

    def end(
        self,
        stamp_ms: int,
        producer_id: int,
        epoch: int,
        committed: bool,
        until_ms: int,
        most: int = ALL_PIECES,
    ) -> bool:
        """Apply the coordinator's outcome to about `budget` ranges, and return whether more remain.

        The first call fixes the outcome and closes the transaction to further records and acks.
        """
        self._fences.end(stamp_ms, producer_id, epoch, until_ms)
        transaction = self.open.get(producer_id)
        if transaction is None or transaction.epoch > epoch:
            return False
        if transaction.committed is None:
            transaction.committed = committed and transaction.epoch == epoch
        most = self._count_names(stamp_ms, transaction, most)
        most = self._let_go_of_records(stamp_ms, transaction, most)
        self._let_go_of_taken(stamp_ms, transaction, most)
        if transaction.records or transaction.taken:
            return True
        del self.open[producer_id]
        return False

    # Batches

    def check(self, name: str, header: BatchHeader, wishes: int = 0) -> None:
        """Check that a transactional batch can be stored. Raises TransactionAborted or BadRequest."""
        transaction = self._find(header.producer_id, header.producer_epoch)
        if transaction is None:
            raise _over(header.producer_id, header.producer_epoch)
        if transaction.pieces + max(1, wishes) > PIECES_MAX or transaction.published >= HELD_RECORDS_MAX:
            raise BadRequest(
                f"the transaction has {transaction.published:,} records in {transaction.pieces:,} offset "
                f"ranges of {name}, and the batch adds {max(1, wishes):,} more ranges; the limits are "
                f"{HELD_RECORDS_MAX:,} records and {PIECES_MAX:,} ranges; the batch was not stored: "
                "abort the transaction, and publish larger batches or commit more often"
            )

    def store(self, header: BatchHeader, specials: Sequence[Special]) -> None:
        """Track a stored transactional batch. `attributes` must use log offsets."""
        first, last = header.base_offset, header.last_offset
        transaction = self._find(header.producer_id, header.producer_epoch)
        if transaction is None:  # the transaction's end was in flight when the leader accepted the batch
            self._give_up(first, last)
            for shared in self._there(first):
                shared.skip(first, last, ABORTED)
            return
        extend(transaction.records, first, last)
        transaction.published += header.count
        transaction.wishes += len(specials)
        self.held.add(first, last)
        for special in specials:
            if special.deliver_at_ms:
                transaction.later.append((special.first, special.last, special.deliver_at_ms))
            if special.dedup:
                transaction.names.append((special.dedup, special.first, special.dedup_until_ms))
        for shared in self._there(first):
            transaction_locks.hold(shared, first, last, specials)

    # Retention and subscriptions

    def trim(self, start_offset: int) -> None:
        """Forget aborted ranges below the log's new start offset."""
        self.aborted.remove([(0, start_offset - 1)])

    def hide(self, subscription: str) -> None:
        """Hide uncommitted records from a topic's subscription after its creation or a seek.

        Its pending transactional acks are dropped, because those records may be redelivered to other consumers.
        """
        for transaction in self.open.values():
            transaction.taken.pop(subscription, None)
        self._shared[subscription].unseen = (self.aborted, self.held)

    # Helpers

    def _find(self, producer_id: int, epoch: int) -> Open | None:
        """Return the transaction if it still accepts records and acks."""
        transaction = self.open.get(producer_id)
        if transaction is None or transaction.epoch != epoch or transaction.committed is not None:
            return None
        return transaction

    def _give_up(self, first: int, last: int) -> None:
        if not self._is_queue:
            self.aborted.add(first, last)

    def _there(self, offset: int) -> list[SharedSubscription]:
        """Return the subscriptions that must track a new batch at `offset` now instead of on reaching it."""
        return [each for each in self._shared.values() if each.unseen is None or each.window.end >= offset]

    def _count_names(self, stamp_ms: int, transaction: Open, most: int) -> int:
        """Deduplicate committed records before any is delivered. Return the remaining budget."""
        names = transaction.names[:most] if transaction.committed else []
        for name, offset, until_ms in names:
            if self._dedup.record(name, offset, stamp_ms, until_ms) is not None:
                for shared in self._shared.values():
                    transaction_locks.finish_held(shared, offset, offset, DUPLICATE)
        del transaction.names[: len(names)]
        return most - len(names)

    def _let_go_of_records(self, stamp_ms: int, transaction: Open, most: int) -> int:
        """Make published records visible on commit, or discard them on abort. Return the remaining budget."""
        while most > 0 and transaction.records:
            first, last, deliver_at_ms = transaction.next_records()
            last = min([last, *(shared.stretch(first, most) - 1 for shared in self._shared.values())])
            most -= sum(shared.costs(first, last) for shared in self._shared.values()) or 1
            transaction.forget_records(first, last)
            self.held.remove([(first, last)])
            if not transaction.committed:
                self._give_up(first, last)
            for shared in self._shared.values():
                if transaction.committed:
                    transaction_locks.let_go(shared, stamp_ms, first, last, deliver_at_ms)
                else:
                    transaction_locks.finish_held(shared, first, last, ABORTED)
        return most

    def _let_go_of_taken(self, stamp_ms: int, transaction: Open, most: int) -> None:
        """Finish acknowledged records on commit, or requeue them on abort, until `budget` is spent."""
        while most > 0 and transaction.taken:
            subscription = min(transaction.taken)  # dict order may differ on a restored replica
            ranges, shared = transaction.taken[subscription], self._shared.get(subscription)
            if not ranges or shared is None:
                del transaction.taken[subscription]
                continue
            first, last = ranges[0]
            last = min(last, shared.stretch(first, most) - 1)
            most -= shared.costs(first, last)
            _cut(ranges, last)
            if transaction.committed:
                transaction_locks.finish_held(shared, first, last, ACKED)
            else:
                transaction_locks.give_back(shared, stamp_ms, first, last)

    # Snapshots

    def snapshot(self) -> Steps[list[Any]]:
        """Encode the current state canonically, in steps. The list is empty if there is no transaction state."""
        if not (self.open or self.aborted or self._fences):
            return settled([])
        rows = [
            [
                producer_id,
                each.epoch,
                each.opened_ms,
                each.until_ms,
                [list(piece) for piece in each.records],
                [list(piece) for piece in each.later],
                [list(name) for name in each.names],
                [[name, [list(piece) for piece in each.taken[name]]] for name in sorted(each.taken)],
                each.wishes,
                each.committed,
            ]
            for producer_id, each in sorted(self.open.items())
        ]
        return settled([rows, self.aborted.snapshot(), self._fences.snapshot()])

    def restore(self, snapshot: Sequence[Any]) -> Steps[None]:
        """Replace the state with a snapshot's, in steps."""
        rows, aborted, fences = snapshot or ([], b"", [])
        self.open = {
            producer_id: Open(
                epoch,
                opened_ms,
                until_ms,
                [(first, last) for first, last in records],
                [(first, last, when_ms) for first, last, when_ms in later],
                [(name, offset, until) for name, offset, until in names],
                {name: [(first, last) for first, last in ranges] for name, ranges in taken},
                count(records),
                *state,
            )
            for producer_id, epoch, opened_ms, until_ms, records, later, names, taken, *state in rows
        }
        self.aborted = PackedRanges.restored(aborted)
        self.held = PackedRanges(tidy(chain.from_iterable(each.records for each in self.open.values())))
        self._fences = yield from Fences.restored(fences)
        for shared in self._shared.values() if not self._is_queue else ():
            shared.unseen = (self.aborted, self.held)


def _over(producer_id: int, epoch: int) -> TransactionAborted:
    return TransactionAborted(
        f"the transaction of producer {producer_id}, epoch {epoch} is not open in this partition: it has "
        "ended or never included the partition; nothing was done: begin a new transaction",
        epoch=epoch,
    )


def _cut(ranges: list[Range], until: int) -> None:
    """Remove the offsets up to and including `until` from the first range."""
    _, last = ranges[0]
    if last <= until:
        del ranges[0]
    else:
        ranges[0] = (until + 1, last)
