"""The replicated transaction table of a coordinator partition.

    ongoing ──commit─────────────────────> committing ──participants done──> committed
        └─────abort, timeout, next begin─> aborting ────participants done──> aborted

Modelled on Kafka's transaction coordinator (KIP-98). Each transaction has its own serial (serials.py), so that
delayed requests of earlier transactions are rejected everywhere. A partition must be added as a participant before
it is used. Decisions are final, and each new leader resumes delivering them to the participants.

A Kafka producer starts idle, and begins each transaction by adding a participant. An abort that it did not ask for
raises the epoch. Otherwise the producer could continue in a new transaction and commit only the rest of its work.
In protocol 2 (KIP-890) every commit and abort raises the epoch, so that delayed requests are rejected too.

A native producer gets a new epoch for each transaction. A transactional id expires only after its transaction has
ended.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

import cbor2
from msgspec import Struct, field

from cluster.auth.producer_ids import replaces
from cluster.consumer_groups.limits import LIMITS
from cluster.transactions.commands import (
    BeginAttempt,
    BeginTransaction,
    CompleteTransaction,
    EndTransaction,
    ExtendTransaction,
    FinishTransaction,
    InitProducer,
    JoinTransaction,
    TableCommand,
)
from cluster.transactions.fences import LATE_MS
from cluster.transactions.serials import serial_of
from plait.wire.errors import (
    BadRequest,
    LimitReached,
    NotFound,
    OutcomeUnknown,
    Overloaded,
    ProducerFenced,
    TransactionAborted,
)
from plait.wire.native.features import ATTEMPT_BITS
from replication.machine.interface import STEP_ITEMS, NewerVersion, Steps
from replication.machine.snapshot_rows import TableView, TableViews, pack_rows, unpack_rows

TRANSACTION_MS_MIN = 1_000
TRANSACTION_IDS_MAX = 100_000
"""Maximum transactional ids per coordinator partition."""
TRANSACTION_IDLE_MS = 7 * 24 * 3600 * 1000
"""How long an idle transactional id is kept (Kafka's transactional.id.expiration.ms)."""
TRANSACTION_IDLE_MS_MIN = 10_000
"""How long an idle id is kept when the table is full. Long enough to retry a commit whose response was lost, and
short enough that ended transactions can hardly fill the table.
"""
EXPIRY_BATCH = 100
"""Maximum idle transactional ids removed each time a new id is added."""
OUTCOMES_KEPT = 5
"""Number of earlier outcomes kept per transactional id."""
EPOCH_MAX = 32_766
"""The highest epoch. After it, the transactional id switches to a new producer id."""
BEGIN_RETRY_MS = 20
"""Retry delay suggested while the previous transaction with the same id is finishing."""

SNAPSHOT_FORMAT = 1
"""Format version, stored as the first element of a snapshot."""

ONGOING, COMMITTING, ABORTING, COMMITTED, ABORTED, IDLE = range(6)
STATES = ("ongoing", "committing", "aborting", "committed", "aborted", "idle")
"""Display names of the transaction states."""


class ProducerEpoch(NamedTuple):
    """The producer id and epoch that identify a new transaction."""

    producer_id: int
    epoch: int


class ProducerSerial(NamedTuple):
    """Identifies one transaction of a Kafka producer."""

    producer_id: int
    serial: int


class Decision(NamedTuple):
    committed: bool
    why: str
    """The reason for an abort."""
    finished: bool
    """Whether all participants have applied the decision."""


FENCED = "another one was begun with the same id"
"""The abort reason of a fenced transaction. Stored in snapshots and compared, so the text must not change."""


class Outcome(NamedTuple):
    """The result of an earlier transaction with the same transactional id."""

    producer_id: int
    epoch: int
    committed: bool
    reason: str


class Transaction(Struct):
    """The latest transaction of a transactional id."""

    producer_id: int
    epoch: int
    timeout_ms: int
    began_ms: int
    last_ms: int
    """When the transaction began, last added a partition, or was decided, by the log's timestamps."""
    state: int = ONGOING
    reason: str = ""
    groups: set[int] = field(default_factory=set)
    """The participating Raft groups. Cleared once all have applied the decision."""
    outcomes: list[Outcome] = field(default_factory=list)
    """Outcomes of earlier transactions, oldest first."""
    user: str = ""
    """The user who began it, or "" without a login."""
    number: int = 0
    """Counts a Kafka producer's transactions, across epochs. 0 for a native transaction."""
    previous: ProducerEpoch | None = None
    """A Kafka producer's id and epoch from before the epoch was last raised. The producer may not know the new
    epoch yet, so InitProducer still accepts the old pair. Cleared when its next transaction begins.
    """
    successor: ProducerEpoch | None = None
    """The id and epoch for the next transaction, after a commit or abort in protocol 2. `producer_id` and `epoch`
    stay until then, because the outcome is sent to the participants under them.
    """
    attempt: int = 0
    """The `BeginAttempt.attempt` of the request that began a native transaction, or 0."""

    @property
    def current(self) -> ProducerEpoch:
        """The id and epoch that the producer's new requests must carry."""
        return self.successor or ProducerEpoch(self.producer_id, self.epoch)

    @property
    def serial(self) -> int:
        return serial_of(self.epoch, self.number)

    @property
    def until_ms(self) -> int:
        """The time after which a partition rejects this transaction's first request to it."""
        return self.began_ms + self.timeout_ms + LATE_MS

    @property
    def is_decided(self) -> bool:
        """Whether the outcome is decided but not yet applied by all participants."""
        return self.state in (COMMITTING, ABORTING)

    @property
    def has_ended(self) -> bool:
        """Whether all participants have applied the outcome, or no transaction has begun."""
        return self.state in (COMMITTED, ABORTED, IDLE)

    @property
    def decision(self) -> Decision:
        """The transaction's outcome. Not valid while the transaction is ongoing."""
        return Decision(self.state in (COMMITTING, COMMITTED), self.reason, self.has_ended)

    def finish(self) -> None:
        self.state = COMMITTED if self.state == COMMITTING else ABORTED
        self.groups = set()


class TransactionTable:
    """The transactions of one coordinator partition, by transactional id."""

    limits = LIMITS
    """The size limits in force for the command that is being applied. The coordinator sets them beforehand."""

    def __init__(self) -> None:
        self._by_name: OrderedDict[str, Transaction] = OrderedDict()  # longest idle first
        self._ended: OrderedDict[str, None] = OrderedDict()  # ids of ended transactions, in the same order
        self.log_time_ms = 0
        self.active: dict[str, None] = {}
        """Ids whose transaction the leader must still time out or complete."""
        self._views: TableViews[str] = TableViews()
        """The snapshots in progress. `before_change` lets them copy a row before it is modified."""

    def __len__(self) -> int:
        return len(self._by_name)

    def get(self, name: str) -> Transaction | None:
        """Return the latest transaction of an id. The caller must not modify it."""
        return self._by_name.get(name)

    def names(self) -> list[str]:
        """Return all transactional ids, longest idle first."""
        return list(self._by_name)

    def ongoing_with(self, name: str, producer: ProducerEpoch, group: int) -> Transaction | None:
        """Return a Kafka producer's ongoing transaction if it includes a Raft group. Raises ProducerFenced."""
        transaction = self._by_name.get(name)
        if transaction is None or transaction.current.producer_id != producer.producer_id:
            return None
        if producer.epoch < transaction.current.epoch:
            raise _fenced_error(name, transaction, producer.epoch)
        is_included = (
            transaction.current == producer and transaction.state == ONGOING and group in transaction.groups
        )
        return transaction if is_included else None

    def apply(self, command: TableCommand) -> ProducerEpoch | ProducerSerial | Decision | None:
        """Apply a command and return its result. Raises PlaitError if the command is rejected."""
        self.log_time_ms = max(self.log_time_ms, command.log_time_ms)
        self._views.before_change(command.name)
        try:
            return self._apply(command)
        finally:
            self._reindex(command.name)

    def cap_times(self, time_ms: int) -> None:
        """Lower the log time, and that of each transaction's last use, to at most `time_ms`."""
        self.log_time_ms = min(self.log_time_ms, time_ms)
        for name, transaction in self._by_name.items():
            if transaction.last_ms > time_ms:  # `began_ms` stays, because the participants' fences depend on it
                self._views.before_change(name)
                transaction.last_ms = time_ms

    def _apply(self, command: TableCommand) -> ProducerEpoch | ProducerSerial | Decision | None:
        match command:
            case BeginTransaction():
                return self._begin(command)
            case JoinTransaction():
                self._join(command)
            case EndTransaction():
                return self._end(command)
            case FinishTransaction():
                self._finish(command)
            case InitProducer():
                return self._init(command)
            case ExtendTransaction():
                return self._extend(command)
            case CompleteTransaction():
                is_protocol_2 = command.next_id >= 0  # only it names a producer id for the next transaction
                return self._complete_epoch(command) if is_protocol_2 else self._complete(command)
        return None

    def _begin(self, command: BeginTransaction) -> ProducerEpoch | None:
        """Begin a transaction, aborting any ongoing one. Return None until the previous transaction has ended."""
        now_ms = self.log_time_ms
        name = command.name
        previous = self._by_name.get(name)
        attempt = command.attempt if isinstance(command, BeginAttempt) else 0
        # Refuse a request that a later one of the same client has overtaken. An `attempt` has a number for the
        # client in its high bits, and counts that client's requests in the low ATTEMPT_BITS. 0 means unnumbered.
        if previous is not None and 0 < attempt < previous.attempt:
            is_same_client = (attempt >> ATTEMPT_BITS) == (previous.attempt >> ATTEMPT_BITS)
            if is_same_client:
                raise ProducerFenced(
                    f"this client has begun a newer transaction {name}; nothing was done", why=FENCED
                )
        if previous is None:
            self._expire_idle()
            created = Transaction(command.producer_id, 0, command.timeout_ms, now_ms, now_ms)
        elif previous.state == ONGOING:
            self._fence(previous, FENCED, may_resume_with=None)
            if not previous.has_ended:
                return None
            return self._begin(command)  # the aborted transaction had no participants, so it has already ended
        elif previous.is_decided:
            return None
        else:
            producer_id = previous.producer_id
            epoch = previous.epoch + 1
            # A native transaction that follows a Kafka producer needs a new producer id. Its serial would be lower
            # than that producer's serials, so partitions would reject it as already ended.
            was_kafka = previous.number > 0
            has_new_user = replaces(command.producer_id, producer_id)  # a producer id includes a hash of its user
            if epoch > EPOCH_MAX or was_kafka or has_new_user:
                producer_id = command.producer_id
                epoch = 0
            created = Transaction(producer_id, epoch, command.timeout_ms, now_ms, now_ms)
            created.outcomes = _outcomes_after(previous)
        created.user = command.user
        created.attempt = attempt
        self._by_name[name] = created
        self._by_name.move_to_end(name)
        return ProducerEpoch(created.producer_id, created.epoch)

    def _join(self, command: JoinTransaction) -> None:
        transaction = self._by_name.get(command.name)
        if transaction is None or not _same_serial(transaction, command) or transaction.state != ONGOING:
            if transaction is None:
                reason = "it has ended"
            elif not _same_serial(transaction, command):
                reason = FENCED
            else:
                reason = transaction.reason or "it has ended"
            kind = ProducerFenced if reason == FENCED else TransactionAborted
            raise kind(
                f"transaction {command.name} is over ({reason}); nothing was done: begin a new one", why=reason
            )
        transaction.groups = _with_groups(transaction, command.groups, self.limits.transaction_partitions)
        transaction.last_ms = self.log_time_ms

    def _end(self, command: EndTransaction) -> Decision:
        """Commit or abort a native transaction, or abort a Kafka one. A retry gets the earlier decision."""
        transaction = self._by_name.get(command.name)
        if transaction is not None:
            is_kafka = transaction.number > 0
            if is_kafka and transaction.current.producer_id == command.producer_id:
                return self._abort_kafka(transaction, command)
            if _same_serial(transaction, command):
                if transaction.state == ONGOING:
                    self._decide(transaction, COMMITTING if command.committed else ABORTING, command.reason)
                return transaction.decision
            for outcome in transaction.outcomes:
                if (outcome.producer_id, outcome.epoch) == (command.producer_id, command.serial):
                    return Decision(outcome.committed, outcome.reason, finished=True)
        raise OutcomeUnknown(
            f"the outcome of transaction {command.name} is no longer known: it expired, or too many "
            "later transactions used the same id; nothing was changed",
            forgotten=True,
        )

    def _finish(self, command: FinishTransaction) -> None:
        transaction = self._by_name.get(command.name)
        if transaction is not None and _same_serial(transaction, command) and transaction.is_decided:
            transaction.finish()

    # Kafka producers

    def _init(self, command: InitProducer) -> ProducerEpoch | None:
        """Return a new epoch, aborting any ongoing transaction. Return None until that transaction has ended."""
        now_ms = self.log_time_ms
        name = command.name
        # Only a producer that is recovering from an error presents the id and epoch that it holds.
        presented = ProducerEpoch(command.held_id, command.held_epoch) if command.held_id >= 0 else None
        existing = self._by_name.get(name)
        granted = ProducerEpoch(command.producer_id, 0)  # a fresh producer id, in case the old one cannot be kept
        number = 1
        if existing is None:
            self._expire_idle()
        else:
            if presented not in (None, existing.previous, existing.current):
                raise _fenced_error(name, existing, command.held_epoch)
            # An abort, or an earlier attempt of this request, may already have raised the producer's epoch.
            is_already_raised = presented is not None and presented == existing.previous
            if existing.state == ONGOING:
                self._fence(existing, FENCED, presented)
            if not existing.has_ended:
                return None
            producer_id, epoch = existing.current
            if not is_already_raised:
                epoch += 1
            was_kafka = existing.number > 0
            # Keep the producer id, unless it was a native producer's, has run out of epochs, or is another user's.
            if was_kafka and epoch <= EPOCH_MAX and not replaces(command.producer_id, producer_id):
                granted = ProducerEpoch(producer_id, epoch)
                number = existing.number + 1
        created = Transaction(*granted, command.timeout_ms, now_ms, now_ms, IDLE)
        self._by_name[name] = created
        created.user = command.user
        created.number = number
        created.previous = presented
        if existing is not None:
            # Only native transactions leave an outcome.
            created.outcomes = existing.outcomes if was_kafka else _outcomes_after(existing)
        self._ended.pop(name, None)  # `_reindex` adds it again as the least idle
        return granted

    def _extend(self, command: ExtendTransaction) -> ProducerSerial | None:
        """Add participants to a Kafka producer's transaction. Return None until the previous one has ended."""
        transaction = self._of_producer(command)
        if transaction.is_decided:
            return None
        transaction.groups = _with_groups(transaction, command.groups, self.limits.transaction_partitions)
        transaction.last_ms = self.log_time_ms
        if transaction.has_ended:
            self._begin_next(transaction)
        return ProducerSerial(transaction.producer_id, transaction.serial)

    def _begin_next(self, transaction: Transaction) -> None:
        """Reuse the row of a Kafka producer's ended transaction for its next one."""
        transaction.producer_id, transaction.epoch = transaction.current
        transaction.state = ONGOING
        transaction.reason = ""
        transaction.began_ms = self.log_time_ms
        transaction.previous = None
        transaction.successor = None
        transaction.number += 1

    def _complete(self, command: CompleteTransaction) -> Decision:
        """Commit or abort a Kafka producer's transaction in protocol 1, which keeps its epoch."""
        known = self._by_name.get(command.name)
        held = (command.producer_id, command.epoch)
        if known is not None and not command.committed:
            # The broker may have aborted the transaction already, and raised the epoch (`_fence`). That leaves the
            # producer's epoch in `previous`. So does an end in protocol 2, but that also sets `successor`.
            is_aborted_by_broker = known.previous == held and not known.successor
            if is_aborted_by_broker:  # report success; the producer can then get the new epoch with InitProducer
                return known.decision
        transaction = self._of_producer(command)
        if transaction.state == ONGOING:
            self._decide(transaction, COMMITTING if command.committed else ABORTING, "")
        if transaction.decision.committed != command.committed:
            raise _state_error(command, transaction)
        return transaction.decision

    def _complete_epoch(self, command: CompleteTransaction) -> Decision:
        """Commit or abort a transaction in protocol 2, which gives the producer its next epoch.

        A request with the previous epoch is a retry, or follows an abort by timeout. It gets the existing decision
        if it asks for the same.
        """
        transaction = self._by_name.get(command.name)
        held = ProducerEpoch(command.producer_id, command.epoch)
        # A request is a retry if its id and epoch are in `previous`, unless the state is IDLE: then InitProducer
        # has set `previous`, and there is no decision to repeat.
        if transaction is None or transaction.previous != held or transaction.state == IDLE:
            # This is not a retry, so it decides the transaction.
            transaction = self._of_producer(command)
            if transaction.is_decided:
                raise finishing_error(command.name)
            if transaction.has_ended:
                if command.committed:
                    raise _state_error(command, transaction)
                # Abort an empty transaction, so that the new epoch rejects a write that is still on its way.
                self._begin_next(transaction)
            self._decide(transaction, COMMITTING if command.committed else ABORTING, "")
            transaction.previous = held
        elif transaction.decision.committed != command.committed:
            # The transaction was already decided the other way.
            # Report the broker's abort as fencing: Kafka Streams recovers from that, but not from a state error.
            if transaction.epoch > command.epoch:  # `_fence` has raised it
                raise _fenced_error(command.name, transaction, command.epoch)
            raise _state_error(command, transaction)
        if transaction.successor is None:
            # `next_id` is the same producer id, or a new one once the old id has used up its epochs.
            is_exhausted = command.epoch == EPOCH_MAX
            transaction.successor = ProducerEpoch(command.next_id, 0 if is_exhausted else command.epoch + 1)
        return transaction.decision

    def _abort_kafka(self, transaction: Transaction, command: EndTransaction) -> Decision:
        """Abort a Kafka producer's transaction after a timeout, or for an operator."""
        if command.committed:
            raise BadRequest(f"{command.name} belongs to a Kafka producer, and only that producer can commit it")
        if transaction.state == ONGOING:
            if command.serial not in (transaction.serial, transaction.epoch):
                raise OutcomeUnknown(
                    f"{command.name} has begun a newer transaction; nothing was changed", forgotten=True
                )
            self._fence(transaction, command.reason, ProducerEpoch(transaction.producer_id, transaction.epoch))
        return transaction.decision

    def _of_producer(self, command: ExtendTransaction | CompleteTransaction) -> Transaction:
        """Return the row of a Kafka producer that has the current epoch. Raises NotFound or ProducerFenced."""
        transaction = self._by_name.get(command.name)
        if transaction is None:
            raise NotFound(
                f"the transactional id {command.name} is unknown or has expired; initialize the producer again",
                producer_id=command.producer_id,
            )
        is_current = transaction.current == (command.producer_id, command.epoch)
        is_kafka = transaction.number > 0
        # `_fence` can raise the epoch above EPOCH_MAX. The producer must then initialize again, for a new id.
        if not (is_current and is_kafka and command.epoch <= EPOCH_MAX):
            raise _fenced_error(command.name, transaction, command.epoch)
        return transaction

    # Helpers

    def _fence(self, transaction: Transaction, reason: str, may_resume_with: ProducerEpoch | None) -> None:
        """Abort an ongoing transaction that its producer has not ended, and raise a Kafka producer's epoch.

        The producer may ask for the new epoch by presenting `may_resume_with`. With None, it is fenced for good.
        """
        self._decide(transaction, ABORTING, reason)
        is_kafka = transaction.number > 0
        if is_kafka:
            transaction.epoch += 1
            transaction.previous = may_resume_with

    def _decide(self, transaction: Transaction, state: int, reason: str) -> None:
        transaction.state = state
        transaction.last_ms = self.log_time_ms
        transaction.reason = "" if state == COMMITTING else reason
        if not transaction.groups:  # no participants to notify
            transaction.state = COMMITTED if state == COMMITTING else ABORTED

    def _reindex(self, name: str) -> None:
        """List an id in `active` or in `_ended`, according to its transaction's state."""
        transaction = self._by_name.get(name)
        if transaction is None:
            return
        if not transaction.has_ended:
            self.active[name] = None
            self._ended.pop(name, None)
        elif name not in self._ended:
            self.active.pop(name, None)
            self._ended[name] = None
            self._by_name.move_to_end(name)

    def _expire_idle(self) -> None:
        """Expire idle ids to make space for a new one. Raises LimitReached.

        An expired id can begin again with a new producer id, and delayed requests of the old producer are still
        rejected. Only the recorded outcomes are lost.
        """
        for name in list(islice(self._ended, EXPIRY_BATCH)):
            idle_ms = TRANSACTION_IDLE_MS if len(self) < TRANSACTION_IDS_MAX else TRANSACTION_IDLE_MS_MIN
            if self._by_name[name].last_ms > self.log_time_ms - idle_ms:
                break
            self._views.before_change(name)
            assert self._by_name[name].has_ended, f"transaction {name} would expire before it has ended"
            del self._by_name[name], self._ended[name]
        if len(self) >= TRANSACTION_IDS_MAX:
            raise LimitReached(
                f"cannot begin a transaction: {TRANSACTION_IDS_MAX:,} transactional ids are in use; "
                "reuse an existing id",
                limit=TRANSACTION_IDS_MAX,
                reason="transactional_ids",
            )

    def snapshot(self) -> Steps[bytes]:
        """Encode the table as it is now, yielding between chunks so the event loop is not blocked."""
        return _snapshot(self.log_time_ms, list(self._by_name), self._views.begin(partial(_row, self._by_name)))

    def restore(self, other: TransactionTable) -> None:
        """Take over the state of `other`, which must not be used afterwards."""
        vars(self).update(vars(other))

    @classmethod
    def restored(cls, state: bytes) -> Steps[TransactionTable]:
        """Rebuild a table from a snapshot, yielding to the event loop between chunks. Raises NewerVersion."""
        format_version, *rest = cbor2.loads(state)
        if format_version != SNAPSHOT_FORMAT:
            raise NewerVersion(f"transactions of format {format_version}; this version reads {SNAPSHOT_FORMAT}")
        table = cls()
        table.log_time_ms, rows = rest
        for number, (name, *fields) in enumerate(unpack_rows(rows)):
            transaction = _from_row(*fields)
            table._by_name[name] = transaction
            if transaction.has_ended:
                table._ended[name] = None
            else:
                table.active[name] = None
            if number % STEP_ITEMS == 0:
                yield
        return table


def _snapshot(log_time_ms: int, names: list[str], view: TableView[str]) -> Steps[bytes]:
    rows = yield from pack_rows(view.rows(names))
    return cbor2.dumps([SNAPSHOT_FORMAT, log_time_ms, rows])


def _row(transactions: Mapping[str, Transaction], name: str) -> list[Any] | None:
    transaction = transactions.get(name)
    if transaction is None:
        return None
    row: list[Any] = [
        name,
        transaction.producer_id,
        transaction.epoch,
        transaction.timeout_ms,
        transaction.began_ms,
        transaction.last_ms,
        transaction.state,
        transaction.reason,
        sorted(transaction.groups),
        [list(outcome) for outcome in transaction.outcomes],
    ]
    # The further fields are stored only when they are in use.
    is_kafka = transaction.number > 0
    if transaction.user or is_kafka:
        row.append(transaction.user)
    if is_kafka:
        row.append(transaction.number)
        if transaction.previous:
            row.extend(transaction.previous)
    named: dict[str, Any] = {}
    if transaction.attempt:
        named["attempt"] = transaction.attempt
    if transaction.successor:
        named["successor"] = list(transaction.successor)
    if named:
        row.append(named)
    return row


def _from_row(*fields: Any) -> Transaction:
    """Decode the fields that `_row` stores after the name."""
    producer_id, epoch, timeout_ms, began_ms, last_ms, state, reason, groups, outcomes, *optional = fields
    transaction = Transaction(producer_id, epoch, timeout_ms, began_ms, last_ms, state, reason, set(groups))
    transaction.outcomes = [Outcome(*outcome) for outcome in outcomes]
    if optional and isinstance(optional[-1], dict):
        named = optional.pop()
        transaction.attempt = named.get("attempt", 0)
        if "successor" in named:
            transaction.successor = ProducerEpoch(*named["successor"])
    if optional:
        transaction.user = optional.pop(0)
    if optional:
        transaction.number = optional.pop(0)
    if optional:
        transaction.previous = ProducerEpoch(*optional)
    return transaction


def _same_serial(transaction: Transaction, command: JoinTransaction | EndTransaction | FinishTransaction) -> bool:
    """Return whether the command is for this transaction."""
    return (transaction.producer_id, transaction.serial) == (command.producer_id, command.serial)


def _outcomes_after(ended: Transaction) -> list[Outcome]:
    outcome = Outcome(ended.producer_id, ended.serial, ended.state == COMMITTED, ended.reason)
    return [*ended.outcomes, outcome][-OUTCOMES_KEPT:]


def _with_groups(transaction: Transaction, added: tuple[int, ...], limit: int) -> set[int]:
    groups = transaction.groups.union(added)
    if len(groups) > limit:
        raise LimitReached(
            f"a transaction has at most {limit:,} partitions; nothing was done: commit sooner",
            limit=limit,
            reason="transaction_partitions",
        )
    return groups


def finishing_error(name: str) -> Overloaded:
    return Overloaded(
        f"the previous transaction of {name} is still finishing; try again",
        reason="transaction",
        retry_after_ms=BEGIN_RETRY_MS,
    )


def _state_error(command: CompleteTransaction, transaction: Transaction) -> TransactionAborted:
    return TransactionAborted(
        f"cannot {'commit' if command.committed else 'abort'} transaction {command.name}, which is "
        f"{STATES[transaction.state]}; nothing was changed: begin a new one"
    )


def _fenced_error(name: str, transaction: Transaction, epoch: int) -> ProducerFenced:
    reason = transaction.reason or FENCED
    return ProducerFenced(
        f"epoch {epoch} of {name} is fenced by epoch {transaction.current.epoch} ({reason}); nothing was done: "
        "create a new producer",
        why=reason,
    )
