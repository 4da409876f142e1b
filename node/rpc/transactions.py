"""RPCs to transaction coordinators and to the partitions that take part in a transaction."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

from cluster.transactions.commands import SettlePositions, StagePositions, encode_transaction_command
from cluster.transactions.table import Begun, Decision
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.offsets import ANY_SEEK, CommitPositions, encode_command
from node.partition.mailbox import Submit
from node.records.entries import Command
from node.rpc.base import Done, OfCoordinator, Place, certain, post
from node.rpc.groups import WithPositions
from node.rpc.partition import ApplyAgain
from plait.wire.frames import decode_plain, encode_plain
from replication.runtime.actor import Promise
from replication.runtime.environment import Buffer


@dataclass(frozen=True, slots=True)
class BeginAt(OfCoordinator[Begun]):
    """Begin a transaction. Not idempotent: a retry aborts the transaction that the first attempt began."""

    KIND: ClassVar[int] = 40
    REPEATS: ClassVar[bool] = False
    name: str
    producer_id: int
    timeout_ms: int

    def act(self, coordinator: Coordinator) -> Promise[Begun]:
        return coordinator.deciding.begin(self.name, self.producer_id, self.timeout_ms)

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> Begun:
        return Begun(*decode_plain(bytes(payload)))


@dataclass(frozen=True, slots=True)
class JoinAt(OfCoordinator[int]):
    """Register Raft groups as participants of a transaction and return its write deadline (wall-clock ms)."""

    KIND: ClassVar[int] = 41
    name: str
    producer_id: int
    epoch: int
    groups: Sequence[int]

    def act(self, coordinator: Coordinator) -> Promise[int]:
        return coordinator.deciding.join(self.name, self.producer_id, self.epoch, tuple(self.groups))

    def words(self) -> list[Any]:
        return [self.name, self.producer_id, self.epoch]

    def payload(self) -> Sequence[Buffer]:
        return [encode_plain(list(self.groups))]

    @classmethod
    def read(cls, words: list[Any], payload: memoryview) -> JoinAt:
        name, producer_id, epoch = words
        return cls(name, producer_id, epoch, decode_plain(bytes(payload)))


@dataclass(frozen=True, slots=True)
class EndAt(OfCoordinator[Decision]):
    """Commit or abort a transaction, unless it is already decided, and return the outcome."""

    KIND: ClassVar[int] = 42
    name: str
    producer_id: int
    epoch: int
    committed: bool
    why: str = ""

    def act(self, coordinator: Coordinator) -> Promise[Decision]:
        return coordinator.deciding.end(self.name, self.producer_id, self.epoch, self.committed, self.why)

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> Decision:
        return Decision(*decode_plain(bytes(payload)))


@dataclass(frozen=True, slots=True)
class TransactionsOf(OfCoordinator[list[dict[str, Any]]]):
    """Describe one transaction, or all of the coordinator's unfinished ones if `name` is empty."""

    KIND: ClassVar[int] = 43
    READS: ClassVar[bool] = True
    name: str

    def act(self, coordinator: Coordinator) -> Promise[list[dict[str, Any]]]:
        return certain(coordinator.replica.confirmed(), lambda: coordinator.deciding.described(self.name))


@dataclass(frozen=True, slots=True)
class StageAt(WithPositions):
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
    sought: int = ANY_SEEK

    def act(self, coordinator: Coordinator) -> Promise[None]:
        now_ms = coordinator.wall_ms()
        # The timestamp is set when the transaction ends, so a retry encodes to the same bytes.
        commit = CommitPositions(self.subscription, self.topic_id, tuple(self.positions), 0, self.sought)
        command = StagePositions(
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
class ApplyInTransaction(ApplyAgain):
    """Apply an idempotent partition command on behalf of a transaction."""

    KIND: ClassVar[int] = 45


@dataclass(frozen=True, slots=True)
class EndIn(Done):
    """Write a transaction's commit or abort marker to a participating partition or coordinator."""

    KIND: ClassVar[int] = 46
    producer_id: int
    epoch: int
    committed: bool
    until_ms: int

    def here(self, place: Place, group: int, promise: Promise[None]) -> None:
        coordinator = place.coordinator(group)
        whose = (self.producer_id, self.epoch, self.committed, self.until_ms)
        if coordinator is None:
            post(place, group, Submit([Command.END_TRANSACTION, *whose], promise=promise), promise)
            return
        command = SettlePositions(*whose, coordinator.wall_ms())
        coordinator.replica.submit(encode_transaction_command(command)).then(promise.take)
