"""A Kafka producer's own requests to the coordinators of its transaction and of its groups.

A node that does not lead the coordinator forwards them with a ticket (node/coordinator/kafka/tickets.py). None of
them is sent again by a node, because only the producer knows whether it still wants it.
"""

from __future__ import annotations

from typing import TypeVar

from cluster.transactions.commands import (
    CompleteTransaction,
    ExtendTransaction,
    InitProducer,
    StageGroupOffsets,
    encode_transaction_command,
)
from cluster.transactions.table import ProducerEpoch
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.kafka.group_offsets import GroupOffset, encode_commits
from node.coordinator.kafka.tickets import Subject, Ticket
from node.rpc.base import CoordinatorRead, CoordinatorRpc, rpc
from node.rpc.transactions import Joined, join_with_usual_groups
from replication.runtime.promise import Promise

T = TypeVar("T")


@rpc(415, read_only=True)
class TicketRpc(CoordinatorRead[Ticket]):
    subject: Subject

    def read(self, coordinator: Coordinator) -> Ticket:
        return coordinator.tickets.renew(self.subject, None, coordinator.replica.term)


@rpc(416, read_only=True)
class TransactionOwnerRpc(CoordinatorRead[str | None]):
    name: str

    def read(self, coordinator: Coordinator) -> str | None:
        return coordinator.transactions.owner(self.name)


class ProducerRpc(CoordinatorRpc[T], kw_only=True):
    name: str
    """The transactional id or the group, which selects the coordinator."""
    ticket: Ticket | None = None

    @property
    def subject(self) -> Subject:
        return self.name

    def execute(self, coordinator: Coordinator) -> Promise[T]:
        coordinator.tickets.check(self.subject, self.ticket)
        return self.submit(coordinator)

    def submit(self, coordinator: Coordinator) -> Promise[T]:
        raise NotImplementedError


@rpc(417, idempotent=False)
class InitProducerRpc(ProducerRpc[ProducerEpoch]):
    producer_id: int
    timeout_ms: int
    held: ProducerEpoch
    user: str

    def submit(self, coordinator: Coordinator) -> Promise[ProducerEpoch]:
        now_ms = coordinator.wall_ms()
        command = InitProducer(self.name, self.producer_id, self.timeout_ms, *self.held, self.user, now_ms)
        return coordinator.transactions.start(command)


@rpc(418, idempotent=False)
class AddToTransactionRpc(ProducerRpc[Joined]):
    """Register participants in protocol 1."""

    producer: ProducerEpoch
    groups: list[int]
    is_for_offsets: bool

    def submit(self, coordinator: Coordinator) -> Promise[Joined]:
        def extend(groups: list[int]) -> Promise[tuple[int, int]]:
            command = ExtendTransaction(self.name, *self.producer, tuple(groups), coordinator.wall_ms())
            return coordinator.transactions.extend(command)

        return join_with_usual_groups(coordinator, self.name, self.groups, self.is_for_offsets, extend)


@rpc(419, idempotent=False)
class CompleteTransactionRpc(ProducerRpc[ProducerEpoch]):
    """Commit or abort. In protocol 2, return the id and epoch of the next transaction."""

    producer: ProducerEpoch
    committed: bool
    next_id: int = -1
    """The producer's next id in protocol 2, and -1 in protocol 1."""

    def submit(self, coordinator: Coordinator) -> Promise[ProducerEpoch]:
        now_ms = coordinator.wall_ms()
        command = CompleteTransaction(self.name, *self.producer, self.committed, now_ms, self.next_id)
        return coordinator.transactions.decide(command).map(lambda _: self._next_epoch(coordinator))

    def _next_epoch(self, coordinator: Coordinator) -> ProducerEpoch:
        transaction = coordinator.state.transactions.table.get(self.name)
        # The decision has raised the epoch. `previous` is the id and epoch from before the latest raise.
        if transaction is not None and transaction.previous == self.producer:
            return transaction.current
        # Another producer has fenced this one since the decision. Its next request will tell it so.
        return ProducerEpoch(self.producer.producer_id, self.producer.epoch + 1)


@rpc(420, idempotent=False)
class StageGroupOffsetsRpc(ProducerRpc[None]):
    producer: ProducerEpoch
    member: str
    generation: int
    instance: str
    offsets: list[GroupOffset]

    @property
    def subject(self) -> Subject:
        return self.producer.producer_id

    def submit(self, coordinator: Coordinator) -> Promise[None]:
        now_ms = coordinator.wall_ms()
        commits = tuple(encode_commits(self.name, self.offsets, now_ms))
        command = StageGroupOffsets(*self.producer, self.member, commits, self.generation, self.instance, now_ms)
        return coordinator.replica.submit(encode_transaction_command(command))
