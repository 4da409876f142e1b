"""RPCs to transaction coordinators and to the partitions that take part in a transaction.

`name` is the transactional id. Participants are named by their Raft groups. A participant *opens* the transaction,
but refuses to do so after the deadline `until_ms`.

In Kafka's transaction protocol 1, the producer adds each partition itself. In protocol 2 (KIP-890), the broker
adds it with the first write.

`@rpc` takes the request's number on the wire, and then its encoding (encodings.py).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from cluster.transactions.commands import (
    BeginAttempt,
    ExtendTransaction,
    OpenOffsets,
    SettleOffsets,
    StageOffsets,
    encode_transaction_command,
)
from cluster.transactions.table import Decision, ProducerEpoch
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.offsets import ANY_SEEK, CommitOffsets, encode_command
from node.partition.mailbox import Submit
from node.rpc.base import (
    CoordinatorRead,
    CoordinatorRpc,
    LocalReplicas,
    Rpc,
    post,
    rpc,
)
from node.rpc.encodings import HEADER, HEADER_NO_RESULT, Header
from node.rpc.partition import IdempotentCommandRpc
from node.state.commands import transactions
from plait.wire.errors import PermissionDenied
from replication.runtime.promise import Promise, resolved


@rpc(40, Header(omits_default=True), idempotent=False)
class BeginTransactionRpc(CoordinatorRpc[ProducerEpoch]):
    """Begin a transaction. Not idempotent: a retry aborts the transaction that the first attempt began."""

    name: str
    producer_id: int
    timeout_ms: int
    user: str = ""

    def execute(self, coordinator: Coordinator) -> Promise[ProducerEpoch]:
        return coordinator.transactions.begin(self.name, self.producer_id, self.timeout_ms, self.user)


@rpc(177, idempotent=False)
class BeginAttemptRpc(CoordinatorRpc[ProducerEpoch]):
    """Like BeginTransactionRpc, but refused if a newer request of the same client has overtaken it."""

    name: str
    producer_id: int
    timeout_ms: int
    user: str
    attempt: int
    """The high bits identify the client. The low bits number its requests, retries included."""

    def execute(self, coordinator: Coordinator) -> Promise[ProducerEpoch]:
        now_ms = coordinator.wall_ms()
        command = BeginAttempt(self.name, self.producer_id, self.timeout_ms, now_ms, self.user, self.attempt)
        return coordinator.transactions.start(command)


class Begun(NamedTuple):
    producer: ProducerEpoch
    until_ms: int | None
    """As from AddParticipantsRpc, or None if the participants were not added."""


@rpc(428, idempotent=False)
class BeginWithParticipantsRpc(CoordinatorRpc[Begun]):
    """Sent only by 0.5.0, during a rolling upgrade. Begins a transaction, and declines the guessed participants.

    A transaction waits for all its participants, so one that it does not use could block it.
    """

    begin: BeginAttemptRpc
    expected: ProducerEpoch
    groups: list[int]

    def execute(self, coordinator: Coordinator) -> Promise[Begun]:
        return self.begin.execute(coordinator).map(lambda producer: Begun(producer, until_ms=None))


@rpc(41, Header(payload="groups"))
class AddParticipantsRpc(CoordinatorRpc[int]):
    """Add Raft groups to a transaction, and return the timestamp in ms after which they refuse to open it."""

    name: str
    producer_id: int
    serial: int
    groups: Sequence[int]

    def execute(self, coordinator: Coordinator) -> Promise[int]:
        return coordinator.transactions.join(self.name, self.producer_id, self.serial, tuple(self.groups))


@rpc(42, HEADER)
class EndTransactionRpc(CoordinatorRpc[Decision]):
    """Commit or abort a transaction, unless it is already decided, and return the outcome."""

    name: str
    producer_id: int
    epoch: int
    committed: bool
    reason: str = ""

    def execute(self, coordinator: Coordinator) -> Promise[Decision]:
        return coordinator.transactions.end(self.name, self.producer_id, self.epoch, self.committed, self.reason)


@rpc(43, HEADER, read_only=True)
class DescribeTransactionsRpc(CoordinatorRead[list[dict[str, Any]]]):
    """Describe one transaction, or all of the coordinator's unfinished ones if `name` is empty."""

    name: str

    def read(self, coordinator: Coordinator) -> list[dict[str, Any]]:
        return coordinator.transactions.describe(self.name)


@rpc(44, Header(payload="positions"))
class StageOffsetsRpc(CoordinatorRpc[None]):
    """Stage offsets that take effect when the transaction commits."""

    producer_id: int
    epoch: int
    until_ms: int
    subscription: str
    member: str
    generation: int
    topic_id: int
    positions: Sequence[tuple[int, int]]
    seek_epoch: int = ANY_SEEK

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        now_ms = coordinator.wall_ms()
        # The timestamp is set when the transaction ends, so a retry encodes to the same bytes.
        commit = CommitOffsets(
            self.subscription, self.topic_id, tuple(self.positions), log_time_ms=0, seek_epoch=self.seek_epoch
        )
        command = StageOffsets(
            self.producer_id,
            self.epoch,
            self.until_ms,
            encode_command(commit),
            self.member,
            self.generation,
            now_ms,
        )
        return coordinator.replica.submit(encode_transaction_command(command))


@rpc(175, HEADER_NO_RESULT)
class OpenOffsetsRpc(CoordinatorRpc[None]):
    """Open a Kafka producer's transaction on a group coordinator."""

    producer_id: int
    serial: int
    until_ms: int

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        command = OpenOffsets(self.producer_id, self.serial, self.until_ms, coordinator.wall_ms())
        return coordinator.replica.submit(encode_transaction_command(command))


@rpc(176)
class ExtendTransactionRpc(CoordinatorRpc[tuple[int, int]]):
    """Add Raft groups to a transaction in Kafka's protocol 2, and return its serial and deadline."""

    name: str
    producer_id: int
    epoch: int
    groups: Sequence[int]
    owner: str | None
    """The user to whom the id must belong, or None if the sender may use any user's."""

    def execute(self, coordinator: Coordinator) -> Promise[tuple[int, int]]:
        transaction = coordinator.state.transactions.table.get(self.name)
        # Refuse a sender that has the right producer id, but is not the user to whom the transaction belongs.
        if (
            transaction
            and transaction.current.producer_id == self.producer_id
            and self.owner is not None
            and self.owner != transaction.user
        ):
            raise PermissionDenied(f"the transactional id {self.name} belongs to another user; choose another id")
        now_ms = coordinator.wall_ms()
        command = ExtendTransaction(self.name, self.producer_id, self.epoch, tuple(self.groups), now_ms)
        return coordinator.transactions.extend(command)


class Joined(NamedTuple):
    serial: int
    until_ms: int
    usual_groups: list[int]
    """The coordinators that were added without a request. In protocol 2, NoteRegistrationRpc tells them."""


@rpc(426)
class JoinWithUsualGroupsRpc(CoordinatorRpc[Joined]):
    """Like ExtendTransactionRpc, but a new transaction also gets the producer's `UsualGroups`."""

    extension: ExtendTransactionRpc
    is_for_offsets: bool

    def execute(self, coordinator: Coordinator) -> Promise[Joined]:
        def extend(groups: list[int]) -> Promise[tuple[int, int]]:
            return replace(self.extension, groups=groups).execute(coordinator)

        name = self.extension.name
        return join_with_usual_groups(coordinator, name, self.extension.groups, self.is_for_offsets, extend)


def join_with_usual_groups(
    coordinator: Coordinator,
    name: str,
    groups: Sequence[int],
    is_for_offsets: bool,
    extend: Callable[[list[int]], Promise[tuple[int, int]]],
) -> Promise[Joined]:
    """Call `extend` with `groups`, and with the producer's `UsualGroups` if that begins a transaction."""
    transactions = coordinator.transactions
    latest = transactions.latest(name)
    is_first = latest is not None and latest.has_ended
    usual = []
    if is_first and not is_for_offsets:
        # The transaction will wait for these groups, so they must be available whenever this coordinator is.
        usual = list(filter(coordinator.has_same_voters, transactions.usual_groups.for_next_transaction(name)))

    def on_extended(registered: tuple[int, int]) -> Joined:
        if is_for_offsets:
            transactions.usual_groups.note(name, groups)
        return Joined(*registered, usual)

    return extend([*groups, *usual]).map(on_extended)


@rpc(427, read_only=True)
class NoteRegistrationRpc(CoordinatorRpc[None]):
    """Tell a group coordinator that it is a participant in a transaction."""

    producer_id: int
    serial: int
    until_ms: int

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        coordinator.transactions.registrations.note(self.producer_id, self.serial, self.until_ms)
        return resolved(None)


@rpc(178, read_only=True)
class VerifyParticipantRpc(CoordinatorRpc[tuple[int, int] | None]):
    """Return the serial and deadline of a transaction in Kafka's protocol 1, if the producer has added `group`."""

    name: str
    producer_id: int
    epoch: int
    group: int
    newest_serial: int
    """The serial of the producer's newest transaction that the partition knows."""

    def execute(self, coordinator: Coordinator) -> Promise[tuple[int, int] | None]:
        ongoing = self._find(coordinator)
        if ongoing is not None:
            serial, _ = ongoing
            if serial > self.newest_serial:
                # Skip `when_current`, which first confirms that this coordinator still leads. A deposed one may
                # report a transaction that has already ended, but that is safe here. The transaction is newer than
                # any that the partition knows, so its marker has yet to arrive there, and will then end it.
                return resolved(ongoing)
        return coordinator.replica.when_current(lambda: self._find(coordinator))

    def _find(self, coordinator: Coordinator) -> tuple[int, int] | None:
        producer = ProducerEpoch(self.producer_id, self.epoch)
        transaction = coordinator.state.transactions.table.ongoing_with(self.name, producer, self.group)
        return None if transaction is None else (transaction.serial, transaction.until_ms)


@rpc(45, HEADER)
class TransactionalCommandRpc(IdempotentCommandRpc):
    """Apply an idempotent partition command on behalf of a transaction."""


@rpc(46, HEADER_NO_RESULT)
class TransactionMarkerRpc(Rpc[None]):
    """Write a transaction's commit or abort marker to a participating partition or coordinator."""

    producer_id: int
    serial: int
    committed: bool
    until_ms: int

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[None]) -> None:
        coordinator = replicas.coordinator(group)
        marker = (self.producer_id, self.serial, self.committed, self.until_ms)
        if coordinator is None:  # the participant is a partition, or has no replica here
            post(replicas, group, Submit(transactions.end(*marker), promise=promise), promise)
            return
        if not self.committed:  # the producer may have given up on offsets that are still on their way
            coordinator.tickets.drop(self.producer_id)
        # With `supersedes`, the offsets replace those that other open transactions sent earlier, as in Kafka.
        command = SettleOffsets(*marker, coordinator.wall_ms(), supersedes=True)
        coordinator.replica.submit(encode_transaction_command(command)).then(promise.complete_from)
