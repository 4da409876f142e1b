"""Transactions as one partition knows them: which are open, what each has stored and taken, which were given up.

    opened ──batches──> stored, and seen by nobody ──committed──> as if published just now
       │ └─acknowledged──> held for it                └─given up──> never seen by anybody
       └─ after its end it is fenced: nothing of it begins again

Replicated state, changed by commands and batches only. What the whole transaction comes to is decided by its
coordinator (cluster/transactions/table.py), which has every partition told, again and again until it has answered.

A transaction is a producer id and an epoch. It may be opened until a time that its coordinator sets, by the clock
of this log, and its end is remembered as long: so an opening that was late on its way opens nothing for good.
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
"""Transactions open in one partition; further ones wait until some have ended."""
HELD_RECORDS_MAX = 1_000_000
"""Records that the open transactions of one partition hold back, beyond which no further one is opened; and those
that one alone may publish there."""
HELD_PIECES_MAX = 5_000
"""Separate pieces of a partition's log that its open transactions have, beyond which no further one is opened."""
PIECES_MAX = 2_000
"""Those that one alone may have: ending it touches each."""
ALL_PIECES = 1 << 30
"""More than there are."""
ABORTED_MAX = 1_000_000
"""Pieces of a topic's partition that were given up and are kept, 16 bytes each; no transaction is opened beyond it
until retention has removed some."""
FENCES_MAX = 200_000
"""Transactions that have ended and are remembered, until nothing of them can be on its way."""
RETRY_MS = 100
"""What is told to whoever meets one of these bounds."""


@dataclass(slots=True)
class Open:
    """One transaction that is open here."""

    epoch: int
    opened_ms: int
    until_ms: int
    records: list[Range] = field(default_factory=list)
    """What it has published, tidy."""
    later: list[tuple[int, int, int]] = field(default_factory=list)
    """(first, last, deliver at): those of them that ask to be delivered later."""
    names: list[tuple[str, int, int]] = field(default_factory=list)
    """(deduplication id, offset, until when): it counts from the commit."""
    taken: dict[str, list[Range]] = field(default_factory=dict)
    """What it has acknowledged, by subscription, tidy."""

    published: int = 0
    """How many records."""
    wishes: int = 0
    """How often they begin to ask for something else: each is a piece of its own."""
    committed: bool | None = None
    """It has ended, and this is what it came to. What it still has is let go of step by step."""

    @property
    def pieces(self) -> int:
        """Of the log, that its end touches."""
        return len(self.records) + self.wishes + sum(map(len, self.taken.values()))

    def next_records(self) -> tuple[int, int, int]:
        """What it has published and still has: the first of it that is to be delivered at one time, and when."""
        (first, last), *_ = self.records
        low, high, deliver_at_ms = self.later[0] if self.later else (last + 1, last, 0)
        return (first, min(last, high), deliver_at_ms) if low <= first else (first, min(last, low - 1), 0)

    def forget_records(self, first: int, last: int) -> None:
        """These, which come first, are not its own any more."""
        self.published -= last - first + 1
        _cut(self.records, last)
        if self.later and self.later[0][1] <= last:
            del self.later[0]


class Transactions:
    """Those of one partition."""

    def __init__(self, is_queue: bool, shared: Mapping[str, SharedSubscription], dedup: DedupTable) -> None:
        """`shared`: the partition's subscriptions, as they are at any time. A queue has one, which learns of every
        record when it is stored; those of a topic may be far behind, and learn when they come to it."""
        self._is_queue = is_queue
        self.open: dict[int, Open] = {}
        """By producer id."""
        self.aborted = PackedRanges()
        """Offsets that nobody may see, for those who come to them later: none of a queue."""
        self.held = PackedRanges()
        """What the open ones have published."""
        self._fences = Fences()
        self._shared = shared
        self._dedup = dedup

    def stable(self, next_offset: int) -> int:
        """The offset before which everything is decided: the last stable offset."""
        first = self.held.first
        return next_offset if first is None else first

    @property
    def held_records(self) -> int:
        """How many records the open ones have published."""
        return sum(each.published for each in self.open.values())

    # commands

    def begin(self, stamp_ms: int, producer_id: int, epoch: int, until_ms: int) -> PlaitError | None:
        """A transaction comes to this partition, perhaps again; why it cannot."""
        known = self.open.get(producer_id)
        if known is not None and known.epoch == epoch and known.committed is None:
            return None
        refused = self._fences.refuse(stamp_ms, producer_id, epoch, until_ms)
        if refused is not None:
            return refused
        if (
            known is not None  # of an earlier epoch, whose end is under way
            or len(self.open) >= OPEN_MAX
            or self.held_records >= HELD_RECORDS_MAX
            or sum(each.pieces for each in self.open.values()) >= HELD_PIECES_MAX
            or len(self.aborted) >= ABORTED_MAX
            or len(self._fences) >= FENCES_MAX
        ):
            return Overloaded(
                f"the partition has {len(self.open):,} open transactions, which hold back {self.held_records:,} "
                f"records, {len(self._fences):,} that ended just now and {len(self.aborted):,} pieces of such "
                "that were given up, and takes no more now; nothing was done; try again",
                reason="transactions",
                retry_after_ms=RETRY_MS,
            )
        self.open[producer_id] = Open(epoch, stamp_ms, until_ms)
        return None

    def take(
        self, producer_id: int, epoch: int, subscription: str, items: Sequence[Sequence[int]]
    ) -> Settled | PlaitError:
        """A transaction acknowledges leased records, perhaps again: all of them, or none if any is lost."""
        transaction = self._find(producer_id, epoch)
        if transaction is None:
            return _over(producer_id, epoch)
        taken = transaction.taken.get(subscription, [])
        wanted = tidy((*taken, *((first, last) for _, first, last in items)))
        if transaction.pieces - len(taken) + len(wanted) > PIECES_MAX:
            return BadRequest(
                f"the transaction has {transaction.pieces:,} separate pieces of this partition, {PIECES_MAX:,} is "
                "the limit; nothing was acknowledged: give it up, and commit more often"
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
        """A transaction has ended, as its coordinator says; said twice, it changes nothing.

        It lets go of about so many pieces; whether it has more. Nothing comes to it from the first time on.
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

    # batches

    def check(self, name: str, header: BatchHeader, wishes: int = 0) -> None:
        """Whether a transactional batch can be stored now, whose records ask for so many different things. Raises
        TransactionAborted, BadRequest."""
        transaction = self._find(header.producer_id, header.producer_epoch)
        if transaction is None:
            raise _over(header.producer_id, header.producer_epoch)
        if transaction.pieces + max(1, wishes) > PIECES_MAX or transaction.published >= HELD_RECORDS_MAX:
            raise BadRequest(
                f"the transaction has {transaction.published:,} records in {name}, in {transaction.pieces:,} "
                f"pieces, and the batch has {max(1, wishes):,}; the limits are {HELD_RECORDS_MAX:,} and "
                f"{PIECES_MAX:,}; the batch was not stored: give it up, and publish larger batches or commit more "
                "often"
            )

    def store(self, header: BatchHeader, specials: Sequence[Special]) -> None:
        """A transactional batch is stored; `specials`: what its records ask for, by their offsets."""
        first, last = header.base_offset, header.last_offset
        transaction = self._find(header.producer_id, header.producer_epoch)
        if transaction is None:  # its end was on its way when the leader took this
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

    # what else happens to the log

    def trim(self, start_offset: int) -> None:
        """Records before that are gone."""
        self.aborted.remove([(0, start_offset - 1)])

    def hide(self, subscription: str) -> None:
        """A topic's subscription begins, or begins anew: it is to know what it must not see (yet). What was
        acknowledged of it before counts for nothing: the same records come again, perhaps to others."""
        for transaction in self.open.values():
            transaction.taken.pop(subscription, None)
        self._shared[subscription].unseen = (self.aborted, self.held)

    # inside

    def _find(self, producer_id: int, epoch: int) -> Open | None:
        """The transaction, if anything may still come to it."""
        transaction = self.open.get(producer_id)
        if transaction is None or transaction.epoch != epoch or transaction.committed is not None:
            return None
        return transaction

    def _give_up(self, first: int, last: int) -> None:
        if not self._is_queue:
            self.aborted.add(first, last)

    def _there(self, offset: int) -> list[SharedSubscription]:
        """The subscriptions that know of everything before what is stored now at that offset."""
        return [each for each in self._shared.values() if each.unseen is None or each.window.end >= offset]

    def _count_names(self, stamp_ms: int, transaction: Open, most: int) -> int:
        """The deduplication ids of what is committed, before any of it is delivered; how many pieces are left to
        let go of in this step."""
        names = transaction.names[:most] if transaction.committed else []
        for name, offset, until_ms in names:
            if self._dedup.record(name, offset, stamp_ms, until_ms) is not None:
                for shared in self._shared.values():
                    transaction_locks.finish_held(shared, offset, offset, DUPLICATE)
        del transaction.names[: len(names)]
        return most - len(names)

    def _let_go_of_records(self, stamp_ms: int, transaction: Open, most: int) -> int:
        """What it has published can be delivered, or nobody ever sees it; as above."""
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
        """What it has acknowledged is done, or comes back: about so many pieces."""
        while most > 0 and transaction.taken:
            subscription = min(transaction.taken)  # the same on all replicas, also on one that was restored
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

    # snapshots

    def snapshot(self) -> Steps[list[Any]]:
        """Canonical plain values, as of now; [] where there is nothing to tell."""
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
        """Become what `snapshot` described."""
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
        f"the transaction of producer {producer_id}, epoch {epoch} is not open in this partition: it has ended, "
        "or was never brought there; nothing was done: begin a new one",
        epoch=epoch,
    )


def _cut(ranges: list[Range], until: int) -> None:
    """Take out of a tidy list what its first range has up to that offset."""
    _, last = ranges[0]
    if last <= until:
        del ranges[0]
    else:
        ranges[0] = (until + 1, last)
