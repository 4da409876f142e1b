"""Transactions of a coordinator partition: who has one under which id, where it has been, and what it came to.

                     ┌─ commit ───────────────────────> committing ──all groups know──> committed ─┐
    begin ──> ongoing                                                                              ├──> begin
       ^             └─ abort, time limit, next begin ─> aborting ───all groups know──> aborted ───┘
       └─── joins: the groups that it comes to, each before it comes there

After Kafka's transaction coordinator (KIP-98), with an epoch for every transaction (KIP-890): a producer id and an
epoch are one transaction, and what is late of an earlier one is refused wherever it arrives.

Pure and replicated: changed by commands only. What is decided stays so; whoever leads the partition carries it out
(node/coordinator/transaction_coordinator.py), however often that is begun anew.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

import cbor2

from cluster.transactions.commands import (
    BeginTransaction,
    EndTransaction,
    FinishTransaction,
    JoinTransaction,
    TableCommand,
)
from cluster.transactions.fences import LATE_MS
from plait.wire.errors import BadRequest, LimitReached, OutcomeUnknown, ProducerFenced, TransactionAborted
from replication.machine.interface import STEP_ITEMS, NewerVersion, Steps
from replication.machine.snapshot_rows import Moment, Moments, pack_rows, unpack_rows

TRANSACTION_MS_MIN = 1_000
"""Shortest time limit of a transaction."""
TRANSACTION_MS_MAX = 900_000
"""Longest time limit of a transaction: for so long readers of a topic may have to wait."""
TRANSACTION_GROUPS_MAX = 1_000
"""Partitions that one transaction may publish to, acknowledge in, or have positions in."""
TRANSACTION_IDS_MAX = 100_000
"""Transactional ids that one coordinator partition remembers."""
TRANSACTION_QUIET_MS = 7 * 24 * 3600 * 1000
"""How long an id is remembered that nobody uses (Kafka's transactional.id.expiration.ms)."""
TRANSACTION_QUIET_MS_LEAST = 10_000
"""How long it is remembered where there are too many, for whoever lost the answer to a commit. So many can hardly
end within that time: as long as old ones have ended there is room for new ones."""
FORGOTTEN_TOGETHER = 100
"""Ids that are forgotten at a time, at the most."""
OUTCOMES_KEPT = 5
"""Last transactions of an id whose outcomes can be asked for."""
EPOCH_MAX = 32_766
"""Highest epoch of a producer id; an id goes on with another producer id behind it."""

SNAPSHOT_FORMAT = 1
"""First element of a snapshot."""

ONGOING, COMMITTING, ABORTING, COMMITTED, ABORTED = range(5)
STATES = ("ongoing", "committing", "aborting", "committed", "aborted")
"""What people call them."""


class Begun(NamedTuple):
    """A transaction that was begun."""

    producer_id: int
    epoch: int


class Decision(NamedTuple):
    """What a transaction comes to."""

    committed: bool
    why: str
    """Of one that was given up."""
    finished: bool
    """All partitions have carried it out."""


FENCED = "another one was begun with the same id"
"""Why a transaction was given up whose owner is out."""


class Outcome(NamedTuple):
    """What an earlier one came to."""

    producer_id: int
    epoch: int
    committed: bool
    why: str


@dataclass(slots=True)
class Transaction:
    """The newest one of an id."""

    producer_id: int
    epoch: int
    timeout_ms: int
    began_ms: int
    last_ms: int
    """When it was last heard of."""
    state: int = ONGOING
    why: str = ""
    groups: set[int] = field(default_factory=set)
    """Where it may have been; none any more when they all know its end."""
    outcomes: list[Outcome] = field(default_factory=list)
    """Of those before it, the newest last."""

    @property
    def until_ms(self) -> int:
        """After that it comes to no further partition."""
        return self.began_ms + self.timeout_ms + LATE_MS

    @property
    def is_decided(self) -> bool:
        """It is not carried out everywhere yet."""
        return self.state in (COMMITTING, ABORTING)

    @property
    def has_ended(self) -> bool:
        """Nothing is left to do."""
        return self.state in (COMMITTED, ABORTED)

    @property
    def decision(self) -> Decision:
        """What it comes to; of one that is not ongoing."""
        return Decision(self.state in (COMMITTING, COMMITTED), self.why, self.has_ended)


class TransactionTable:
    """The replicated state."""

    def __init__(self) -> None:
        self._by_name: OrderedDict[str, Transaction] = OrderedDict()  # who was quiet for longest comes first
        self._ended: OrderedDict[str, None] = OrderedDict()  # those of them that have ended, in the same order
        self.log_time_ms = 0
        self.unended: dict[str, None] = {}
        """Ids whose transaction has not ended: those that somebody must look after."""
        self._moments: Moments[str] = Moments()

    def __len__(self) -> int:
        return len(self._by_name)

    def get(self, name: str) -> Transaction | None:
        """The newest transaction of an id; not to be changed."""
        return self._by_name.get(name)

    def names(self) -> list[str]:
        """All ids, those that were quiet for longest first."""
        return list(self._by_name)

    def apply(self, command: TableCommand) -> Begun | Decision | None:
        """Apply a command; its result. Raises PlaitError, having changed nothing."""
        self.log_time_ms = max(self.log_time_ms, command.stamp_ms)
        self._moments.before(command.name)
        try:
            return self._apply(command)
        finally:
            self._look(command.name)

    def _apply(self, command: TableCommand) -> Begun | Decision | None:
        match command:
            case BeginTransaction():
                return self._begin(command)
            case JoinTransaction():
                self._join(command)
            case EndTransaction():
                return self._end(command)
            case FinishTransaction():
                self._finish(command)
        return None

    def _begin(self, command: BeginTransaction) -> Begun | None:
        """The new transaction; None: the one before it is not carried out yet, or given up just now."""
        now_ms, name = self.log_time_ms, command.name
        former = self._by_name.get(name)
        if former is None:
            self._make_room()
            made = Transaction(command.producer_id, 0, command.timeout_ms, now_ms, now_ms)
        elif former.state == ONGOING:
            self._decide(former, ABORTING, FENCED)
            if not former.has_ended:
                return None
            return self._begin(command)
        elif former.is_decided:
            return None
        else:
            known = Outcome(former.producer_id, former.epoch, former.state == COMMITTED, former.why)
            producer_id, epoch = former.producer_id, former.epoch + 1
            if epoch > EPOCH_MAX:
                producer_id, epoch = command.producer_id, 0
            made = Transaction(producer_id, epoch, command.timeout_ms, now_ms, now_ms)
            made.outcomes = [*former.outcomes, known][-OUTCOMES_KEPT:]
        self._by_name[name] = made
        self._by_name.move_to_end(name)
        return Begun(made.producer_id, made.epoch)

    def _join(self, command: JoinTransaction) -> None:
        transaction = self._by_name.get(command.name)
        if transaction is None or not _is(transaction, command) or transaction.state != ONGOING:
            why = FENCED if transaction is not None and not _is(transaction, command) else ""
            why = why or (transaction.why if transaction is not None else "") or "it has ended"
            kind = ProducerFenced if why == FENCED else TransactionAborted
            raise kind(f"transaction {command.name} is over ({why}); nothing was done: begin a new one", why=why)
        groups = transaction.groups.union(command.groups)
        if len(groups) > TRANSACTION_GROUPS_MAX:
            raise BadRequest(
                f"a transaction has at most {TRANSACTION_GROUPS_MAX:,} partitions; nothing was done: commit sooner"
            )
        transaction.groups = groups
        transaction.last_ms = self.log_time_ms

    def _end(self, command: EndTransaction) -> Decision:
        transaction = self._by_name.get(command.name)
        if transaction is not None and _is(transaction, command):
            if transaction.state == ONGOING:
                self._decide(transaction, COMMITTING if command.committed else ABORTING, command.why)
            return transaction.decision
        for outcome in transaction.outcomes if transaction is not None else ():
            if (outcome.producer_id, outcome.epoch) == (command.producer_id, command.epoch):
                return Decision(outcome.committed, outcome.why, True)
        raise OutcomeUnknown(
            f"transaction {command.name} was followed by so many others with the same id, or is so old, that "
            "nobody knows any more what it came to; nothing was changed",
            forgotten=True,
        )

    def _finish(self, command: FinishTransaction) -> None:
        transaction = self._by_name.get(command.name)
        if transaction is not None and _is(transaction, command) and transaction.is_decided:
            transaction.state = COMMITTED if transaction.state == COMMITTING else ABORTED
            transaction.groups = set()

    def _decide(self, transaction: Transaction, state: int, why: str) -> None:
        transaction.state, transaction.last_ms = state, self.log_time_ms
        transaction.why = "" if state == COMMITTING else why
        if not transaction.groups:  # it has been nowhere
            transaction.state = COMMITTED if state == COMMITTING else ABORTED

    def _look(self, name: str) -> None:
        transaction = self._by_name.get(name)
        if transaction is None:
            return
        if not transaction.has_ended:
            self.unended[name] = None
            self._ended.pop(name, None)
        elif name not in self._ended:
            self.unended.pop(name, None)
            self._ended[name] = None
            self._by_name.move_to_end(name)

    def _make_room(self) -> None:
        """For one more id. Raises LimitReached.

        Who is forgotten can begin again, as another producer: what is late of the former one is refused all the
        same. Only the outcomes of its last transactions are known no more.
        """
        for name in list(islice(self._ended, FORGOTTEN_TOGETHER)):
            quiet_ms = TRANSACTION_QUIET_MS if len(self) < TRANSACTION_IDS_MAX else TRANSACTION_QUIET_MS_LEAST
            if self._by_name[name].last_ms > self.log_time_ms - quiet_ms:
                break
            self._moments.before(name)
            del self._by_name[name], self._ended[name]
        if len(self) >= TRANSACTION_IDS_MAX:
            raise LimitReached(
                f"{TRANSACTION_IDS_MAX:,} transactional ids are in use; nothing was begun: use some of them again",
                limit=TRANSACTION_IDS_MAX,
            )

    def snapshot(self) -> Steps[bytes]:
        """The state, as of now; equal states give equal bytes."""
        return _snapshot(self.log_time_ms, list(self._by_name), self._moments.begin(partial(_row, self._by_name)))

    def become(self, other: TransactionTable) -> None:
        """Have the state of one that is not used any more."""
        vars(self).update(vars(other))

    @classmethod
    def restored(cls, state: bytes) -> Steps[TransactionTable]:
        """What `snapshot` described. Raises ValueError for a format of a newer version."""
        form, *rest = cbor2.loads(state)
        if form != SNAPSHOT_FORMAT:
            raise NewerVersion(f"transactions of format {form}; this version reads {SNAPSHOT_FORMAT}")
        found = cls()
        found.log_time_ms, rows = rest
        for number, (name, *fields) in enumerate(unpack_rows(rows)):
            found._by_name[name] = each = _restored(*fields)
            (found._ended if each.has_ended else found.unended)[name] = None
            if number % STEP_ITEMS == 0:
                yield
        return found


def _snapshot(log_time_ms: int, names: list[str], moment: Moment[str]) -> Steps[bytes]:
    return cbor2.dumps([SNAPSHOT_FORMAT, log_time_ms, (yield from pack_rows(moment.rows(names)))])


def _row(transactions: Mapping[str, Transaction], name: str) -> list[Any] | None:
    each = transactions.get(name)
    if each is None:
        return None
    return [
        name,
        each.producer_id,
        each.epoch,
        each.timeout_ms,
        each.began_ms,
        each.last_ms,
        each.state,
        each.why,
        sorted(each.groups),
        [list(outcome) for outcome in each.outcomes],
    ]


def _restored(*fields: Any) -> Transaction:
    *plain, groups, outcomes = fields
    transaction = Transaction(*plain[:5])
    transaction.state, transaction.why = plain[5:]
    transaction.groups = set(groups)
    transaction.outcomes = [Outcome(*outcome) for outcome in outcomes]
    return transaction


def _is(transaction: Transaction, command: JoinTransaction | EndTransaction | FinishTransaction) -> bool:
    return (transaction.producer_id, transaction.epoch) == (command.producer_id, command.epoch)
