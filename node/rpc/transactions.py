"""RPCs to transaction coordinators and to the partitions that take part in a transaction."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

from cluster.transactions.commands import OpenOffsets, SettleOffsets, StageOffsets, encode_transaction_command
from cluster.transactions.table import Decision, ProducerEpoch
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.offsets import ANY_SEEK, CommitOffsets, encode_command
from node.partition.mailbox import Submit
from node.records.entries import Command
from node.rpc.base import CoordinatorRpc, LocalReplicas, VoidRpc, linearizable_read, post
from node.rpc.groups import OffsetsRpc
from node.rpc.partition import IdempotentCommandRpc
from plait.wire.frames import decode_plain, encode_plain
from replication.runtime.actor import Promise
from replication.runtime.environment import Buffer


@dataclass(frozen=True, slots=True)
class BeginTransactionRpc(CoordinatorRpc[ProducerEpoch]):
    """Begin a transaction. Not idempotent: a retry aborts the transaction that the first attempt began."""

    KIND: ClassVar[int] = 40
    IDEMPOTENT: ClassVar[bool] = False
    name: str
    producer_id: int
    timeout_ms: int
    user: str = ""

    def execute(self, coordinator: Coordinator) -> Promise[ProducerEpoch]:
        return coordinator.transactions.begin(self.name, self.producer_id, self.timeout_ms, self.user)

    def fields(self) -> list[Any]:
        """Omit an empty `user`, as nodes below feature level 6 expect."""
        return [self.name, self.producer_id, self.timeout_ms, *([self.user] if self.user else [])]

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> ProducerEpoch:
        return ProducerEpoch(*decode_plain(bytes(payload)))


@dataclass(frozen=True, slots=True)
class AddParticipantsRpc(CoordinatorRpc[int]):
    """Add Raft groups to a transaction, and return the timestamp in ms after which they refuse to open it."""

    KIND: ClassVar[int] = 41
    name: str
    producer_id: int
    epoch: int
    groups: Sequence[int]

    def execute(self, coordinator: Coordinator) -> Promise[int]:
        return coordinator.transactions.join(self.name, self.producer_id, self.epoch, tuple(self.groups))

    def fields(self) -> list[Any]:
        return [self.name, self.producer_id, self.epoch]

    def payload(self) -> Sequence[Buffer]:
        return [encode_plain(list(self.groups))]

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> AddParticipantsRpc:
        name, producer_id, epoch = fields
        return cls(name, producer_id, epoch, decode_plain(bytes(payload)))


@dataclass(frozen=True, slots=True)
class EndTransactionRpc(CoordinatorRpc[Decision]):
    """Commit or abort a transaction, unless it is already decided, and return the outcome."""

    KIND: ClassVar[int] = 42
    name: str
    producer_id: int
    epoch: int
    committed: bool
    reason: str = ""

    def execute(self, coordinator: Coordinator) -> Promise[Decision]:
        return coordinator.transactions.end(self.name, self.producer_id, self.epoch, self.committed, self.reason)

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> Decision:
        return Decision(*decode_plain(bytes(payload)))


@dataclass(frozen=True, slots=True)
class DescribeTransactionsRpc(CoordinatorRpc[list[dict[str, Any]]]):
    """Describe one transaction, or all of the coordinator's unfinished ones if `name` is empty."""

    KIND: ClassVar[int] = 43
    READ_ONLY: ClassVar[bool] = True
    name: str

    def execute(self, coordinator: Coordinator) -> Promise[list[dict[str, Any]]]:
        return linearizable_read(
            coordinator.replica.read_index(), lambda: coordinator.transactions.describe(self.name)
        )


@dataclass(frozen=True, slots=True)
class StageOffsetsRpc(OffsetsRpc):
    """Stage offsets that take effect when the transaction commits."""

    KIND: ClassVar[int] = 44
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
        commit = CommitOffsets(self.subscription, self.topic_id, tuple(self.positions), 0, self.seek_epoch)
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


@dataclass(frozen=True, slots=True)
class OpenOffsetsRpc(VoidRpc, CoordinatorRpc[None]):
    """Open a Kafka producer's transaction on a group coordinator."""

    KIND: ClassVar[int] = 175
    producer_id: int
    serial: int
    until_ms: int

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        command = OpenOffsets(self.producer_id, self.serial, self.until_ms, coordinator.wall_ms())
        return coordinator.replica.submit(encode_transaction_command(command))


@dataclass(frozen=True, slots=True)
class TransactionalCommandRpc(IdempotentCommandRpc):
    """Apply an idempotent partition command on behalf of a transaction."""

    KIND: ClassVar[int] = 45


@dataclass(frozen=True, slots=True)
class TransactionMarkerRpc(VoidRpc):
    """Write a transaction's commit or abort marker to a participating partition or coordinator."""

    KIND: ClassVar[int] = 46
    producer_id: int
    epoch: int
    committed: bool
    until_ms: int

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[None]) -> None:
        coordinator = replicas.coordinator(group)
        marker = (self.producer_id, self.epoch, self.committed, self.until_ms)
        if coordinator is None:
            post(replicas, group, Submit([Command.END_TRANSACTION, *marker], promise=promise), promise)
            return
        command = SettleOffsets(*marker, coordinator.wall_ms(), coordinator.has_parity())
        coordinator.replica.submit(encode_transaction_command(command)).then(promise.complete_from)
