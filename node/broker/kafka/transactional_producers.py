"""Transactions of Kafka producers, in versions 1 and 2 of Kafka's transaction protocol.

In protocol 1 a producer runs many transactions in one epoch, so a delayed request could be taken for part of the
next one. So only the coordinator's leader takes these requests directly, and another node needs a ticket to
forward them (coordinator_calls.py). Everything that then travels between nodes carries the transaction's serial.
The methods run in the caller's task, so that a request is dropped with its connection.

In protocol 2 (KIP-890) each transaction has its own epoch, and the node that gets a write adds the participant.
In both, a partition opens the transaction together with its first batch (node/partition/kafka/openings.py).

A participant is first *registered* with the transaction's coordinator, and then the transaction is *opened* in it.
A local replica's `failure` is None only while it is a working leader.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec import Struct

from cluster.model.names import check_subscription_name, check_transaction_name
from cluster.transactions.serials import epoch_of
from cluster.transactions.table import EPOCH_MAX, STATES, ProducerEpoch, Transaction
from node.broker.kafka.coordinator_calls import CoordinatorCalls
from node.broker.service import BrokerContext, BrokerService
from node.broker.transactions import BrokerTransactions, TransactionKey
from node.coordinator.kafka.group_offsets import GroupOffset
from node.coordinator.kafka.tickets import Tickets
from node.coordinator.registry import coordinator_groups, coordinator_of
from node.partition.kafka.openings import Openings
from node.rpc.base import Rpc, no_replica_error
from node.rpc.kafka.producers import (
    AddToTransactionRpc,
    CompleteTransactionRpc,
    InitProducerRpc,
    StageGroupOffsetsRpc,
)
from node.rpc.transactions import (
    ExtendTransactionRpc,
    JoinWithUsualGroupsRpc,
    NoteRegistrationRpc,
    OpenOffsetsRpc,
    VerifyParticipantRpc,
)
from plait.wire.batch import BatchHeader
from plait.wire.errors import NotLeader, ProducerFenced, SequenceOutOfOrder, TransactionAborted
from replication.runtime.pacing import Pacer
from replication.runtime.promise import Promise, resolved

_UNKNOWN_SERIAL = 1 << 62
"""Stands for a partition's newest serial if that is unknown.

It is above every real serial, so the coordinator assumes that its own state may be stale, and confirms it first.
"""
_ResendIfRefused = bool
"""The result of preparing a partition for a write. It says what to do if the write finds no open transaction."""
_RESEND: _ResendIfRefused = True
"""The preparation may have been lost, as in a change of leader, so a refused write must be sent again."""
_REFUSAL_IS_FINAL: _ResendIfRefused = False
_Begin = Callable[[int, int], Rpc[Any]]
"""Builds the request that opens a transaction on a participant, from its serial and deadline."""


class Committer(Struct, frozen=True):
    """The consumer on whose behalf a producer commits offsets. The defaults stand for a non-member."""

    group: str
    member: str = ""
    generation: int = -1
    instance: str = ""


class ProducerStatus(Struct, frozen=True):
    """A transactional id and its latest transaction."""

    name: str
    state: str
    producer_id: int
    epoch: int
    began_ms: int
    timeout_ms: int
    partitions: list[tuple[str, int]]
    user: str


class PartitionProducer(Struct, frozen=True):
    """What one partition remembers of an idempotent or transactional producer."""

    producer_id: int
    epoch: int
    last_sequence: int
    last_active_ms: int
    first_uncommitted: int
    """The first offset of its open transaction, or -1."""


class TransactionalProducers(BrokerService):
    """The service at `Broker.producers`. `tickets` are those of the client's connection.

    Requests raise ProducerFenced for an old epoch, NotFound with a `producer_id` detail for an expired id, and
    Overloaded while the previous transaction is ending.
    """

    def __init__(self, context: BrokerContext, transactions: BrokerTransactions) -> None:
        super().__init__(context)
        self._transactions = transactions
        self._calls = CoordinatorCalls(context)
        self.owner = self._calls.owner
        self._joining: dict[tuple[TransactionKey, str | None], tuple[list[int], Promise[_ResendIfRefused]]] = {}
        """Maps (transaction, owner) to the Raft groups that a task is about to register, and to its result."""
        self._pending: dict[tuple[TransactionKey, str | None, int], Promise[_ResendIfRefused]] = {}
        """Maps (transaction, owner, Raft group) to the result of a `join_partition` in flight.

        Later batches wait for that result too, and so keep their order.
        """

    async def init(
        self, name: str, timeout_ms: int, held: ProducerEpoch, user: str, tickets: Tickets
    ) -> ProducerEpoch:
        """Fence the id's previous producer and return a new epoch.

        `held` is the producer id and epoch that the client has, or (-1, -1) for a new producer.
        """
        check_transaction_name(name)
        self._transactions.check_timeout(timeout_ms, lowest_ms=1)
        producer_id = await self._transactions.new_producer_id(user)
        return await self._calls.call(InitProducerRpc(producer_id, timeout_ms, held, user, name=name), tickets)

    async def add_partitions(
        self, key: TransactionKey, partitions: Sequence[tuple[str, int]], tickets: Tickets
    ) -> None:
        """Let the producer publish to (name, partition) pairs, beginning a transaction if none is ongoing."""
        groups = [self._resolver.raft_group(name, number, kind="") for name, number in partitions]
        # Each partition opens the transaction when it gets a batch.
        await self._extend(key, groups, tickets, is_for_offsets=False)

    async def add_group(self, key: TransactionKey, group: str, tickets: Tickets) -> None:
        """Let the producer commit a group's offsets, beginning a transaction if none is ongoing."""
        participant = coordinator_of(self._catalogue, check_subscription_name(group))
        begin = partial(OpenOffsetsRpc, key.producer_id)
        # One of the `UsualGroups` is already registered. If this node's view is stale, it refuses the opening.
        with suppress(NotLeader, TransactionAborted, ProducerFenced):
            table = self._calls.local(key.name).state.transactions.table
            ongoing = table.ongoing_with(key.name, key.producer, participant)
            if ongoing is not None:
                return await self._open(key, [participant], begin, ongoing.serial, ongoing.until_ms)
        serial, until_ms = await self._extend(key, [participant], tickets, is_for_offsets=True)
        return await self._open(key, [participant], begin, serial, until_ms)

    def join_partition(
        self, key: TransactionKey, name: str, number: int, owner: str | None, is_added: bool = False
    ) -> Promise[_ResendIfRefused] | None:
        """Prepare a partition for a write, or return None if the transaction is certainly open there.

        `is_added` says that the producer has already sent AddPartitionsToTxn, and so uses protocol 1. `owner` is
        the user to whom the transactional id must belong, or None for any.
        """
        group = self._resolver.raft_group(name, number, kind="")
        is_protocol_1 = is_added
        if (key, owner, group) in self._pending:
            # Wait for the join in flight. It began before this write, so its answer may be outdated.
            return self._pending[key, owner, group].map(lambda _: _RESEND)
        partition = self._replicas.partition_of(group)
        if partition is not None:
            if partition.state.transactions.is_open(key.producer_id, key.epoch):
                # In protocol 1, a stale replica may still show the previous transaction of the same epoch.
                return resolved(_RESEND) if is_protocol_1 else None
            # A leader's `openings` are the transactions that it may open when their first batch arrives.
            openings = partition.publishes.openings if partition.failure is None else None
            if openings and openings.is_allowed(partition.publishes.log_time_ms, key.producer_id, key.epoch):
                return resolved(_RESEND)  # already prepared, but only in the leader's memory
        check_transaction_name(key.name)
        if is_protocol_1:
            joined = self._spawn("verify", self._verify(key, group))
        else:
            joined = self._add(key, group, owner)
        self._pending[key, owner, group] = joined

        def forget(_: Promise[_ResendIfRefused]) -> None:
            del self._pending[key, owner, group]

        joined.then(forget)
        return joined

    def _add(self, key: TransactionKey, group: int, owner: str | None) -> Promise[_ResendIfRefused]:
        """Register a partition in protocol 2. All partitions of one Produce request share one task and promise.

        The first call spawns the task, and each call adds its partition to the list in `_joining`. The task starts
        only once the caller awaits, by which time the list has all of the request's partitions.
        """

        async def add() -> _ResendIfRefused:
            groups, _ = self._joining.pop((key, owner))
            serial, until_ms = await self._join(key, groups, owner, is_for_offsets=False)
            return await self._open_partitions(key, groups, serial, until_ms)

        if (key, owner) not in self._joining:
            self._joining[key, owner] = [], self._spawn("join", add())
        groups, added = self._joining[key, owner]
        groups.append(group)
        return added

    async def _verify(self, key: TransactionKey, group: int) -> _ResendIfRefused:
        """In protocol 1, ask the coordinator whether a partition is registered, and if so open the transaction.

        Otherwise this does nothing, and the partition refuses the write.
        """
        partition = self._replicas.partition_of(group)
        newest = _UNKNOWN_SERIAL
        if partition is not None and partition.failure is None:
            newest = partition.state.transactions.newest_serial(key.producer_id)
        request = VerifyParticipantRpc(key.name, key.producer_id, key.epoch, group, newest)
        registered = await self._rpc.call(coordinator_of(self._catalogue, key.name), request).wait()
        if registered is None:
            return _REFUSAL_IS_FINAL
        serial, until_ms = registered
        return await self._open_partitions(key, [group], serial, until_ms)

    async def _open_partitions(
        self, key: TransactionKey, groups: list[int], serial: int, until_ms: int
    ) -> _ResendIfRefused:
        """Open the transaction in registered partitions.

        Where possible, the opening is deferred until the first batch. Only the leader's memory records that, so it
        can be lost, and a refused write must then be resent.
        """
        open_now = [group for group in groups if not self._allow_opening(group, key.producer_id, serial, until_ms)]
        await self._open(
            key, open_now, partial(self._transactions.begin_request, key.producer_id), serial, until_ms
        )
        is_any_deferred = len(open_now) < len(groups)
        return _RESEND if is_any_deferred else _REFUSAL_IS_FINAL

    def _allow_opening(self, group: int, producer_id: int, serial: int, until_ms: int) -> bool:
        """Try to let a partition that this node leads open the transaction with its first batch, saving a sync."""
        partition = self._replicas.partition_of(group)
        if partition is None or partition.failure is not None:
            return False
        if partition.publishes.openings is None:
            partition.publishes.openings = Openings(partition.state)
        log_time_ms = partition.log_time_ms(self._clock.monotonic_ns())
        return partition.publishes.openings.allow(log_time_ms, producer_id, serial, until_ms)

    def check_continues(self, header: BatchHeader, name: str, number: int) -> None:
        """Check a batch of protocol 2 whose sequence number is not 0. Raises SequenceOutOfOrder or NotLeader.

        Each transaction begins at 0. So a partition that does not know the producer lacks the earlier batches,
        for example because the topic was created again.
        """
        group = self._resolver.raft_group(name, number, kind="")
        partition = self._replicas.partition_of(group)
        if partition is not None and partition.state.producers.get(header.producer_id) is not None:
            return
        if not self._replicas.leads(group):  # its copy may be behind
            raise NotLeader(f"this node does not lead {name}/{number}; nothing was stored", leader=0)
        raise SequenceOutOfOrder(
            f"the first batch of producer {header.producer_id} in {name}/{number} has sequence number "
            f"{header.base_sequence}, not 0; it was not stored: abort the transaction",
            expected=0,
            got=header.base_sequence,
        )

    async def join_and_commit(
        self,
        key: TransactionKey,
        committer: Committer,
        offsets: list[GroupOffset],
        owner: str | None,
        tickets: Tickets,
    ) -> None:
        """Like `commit`, in protocol 2: first add the group, unless it was added as one of the `UsualGroups`."""
        check_transaction_name(key.name)
        group = coordinator_of(self._catalogue, check_subscription_name(committer.group))
        local = self._replicas.coordinator(group)
        registered = local.transactions.registrations.find(key.producer_id, key.epoch) if local else None
        if registered is None:
            registered = await self._join(key, [group], owner, is_for_offsets=True)
        # Usually the opening and the offsets share a round, and reach the log in this order.
        self._rpc.call(group, OpenOffsetsRpc(key.producer_id, *registered))
        with suppress(TransactionAborted, ProducerFenced):
            return await self.commit(key, committer, offsets, tickets)
        # These raise if the transaction cannot be opened.
        registered = await self._join(key, [group], owner, is_for_offsets=True)
        await self._open(key, [group], partial(OpenOffsetsRpc, key.producer_id), *registered)
        return await self.commit(key, committer, offsets, tickets)

    async def commit(
        self, key: TransactionKey, committer: Committer, offsets: list[GroupOffset], tickets: Tickets
    ) -> None:
        """Stage offsets on the group's coordinator. Raises StaleGeneration or TransactionAborted."""
        group = check_subscription_name(committer.group)
        if offsets:
            request = StageGroupOffsetsRpc(
                key.producer, committer.member, committer.generation, committer.instance, offsets, name=group
            )
            await self._calls.call(request, tickets)

    async def end(self, key: TransactionKey, committed: bool, tickets: Tickets) -> None:
        """Commit or abort. A retry succeeds, and the opposite of an earlier decision raises TransactionAborted."""
        await self._calls.call(CompleteTransactionRpc(key.producer, committed, name=key.name), tickets)

    async def end_epoch(self, key: TransactionKey, committed: bool, user: str, tickets: Tickets) -> ProducerEpoch:
        """Like `end`, in protocol 2. Return the next transaction's id and epoch."""
        is_exhausted = key.epoch == EPOCH_MAX
        if is_exhausted:  # the producer keeps its id until its epochs run out
            next_id = await self._transactions.new_producer_id(user)
        else:
            next_id = max(0, key.producer_id)  # a client may have sent an invalid, negative id
        return await self._calls.call(
            CompleteTransactionRpc(key.producer, committed, next_id, name=key.name), tickets
        )

    def describe(self, name: str) -> ProducerStatus | None:
        transaction = self._calls.local(name).transactions.latest(name)
        return None if transaction is None else self._status(name, transaction)

    async def led_here(self) -> list[ProducerStatus]:
        """List the transactional ids of the coordinators that this node leads."""
        coordinators = map(self._replicas.coordinator, coordinator_groups(self._catalogue))
        led = [local for local in coordinators if local is not None and local.replica.ready]
        pacer = Pacer(self._clock)
        statuses = []
        for coordinator in led:
            async for name in pacer.each(coordinator.state.transactions.table.names()):
                row = coordinator.transactions.latest(name)
                if row:
                    statuses.append(self._status(name, row))
        return statuses

    def of_partition(self, name: str, number: int) -> list[PartitionProducer]:
        """List the producers that this node's replica of a partition remembers. Raises NotLeader without one."""
        group = self._resolver.raft_group(name, number, kind="")
        partition = self._replicas.partition_of(group)
        if partition is None:
            raise no_replica_error()
        first_offsets = {}  # of the open transactions, by producer id and epoch
        for producer_id, opened in partition.state.transactions.open.items():
            first = opened.records.first
            if first is not None:
                first_offsets[producer_id, epoch_of(opened.serial)] = first
        described = []
        for producer_id in partition.state.producers.ids():
            producer = partition.state.producers.get(producer_id)
            if producer:
                _, last_sequence, *_ = producer.batches[-1]
                first_uncommitted = first_offsets.get((producer_id, producer.epoch), -1)
                described.append(
                    PartitionProducer(
                        producer_id, producer.epoch, last_sequence, producer.last_active_ms, first_uncommitted
                    )
                )
        return described

    async def _extend(
        self, key: TransactionKey, groups: list[int], tickets: Tickets, is_for_offsets: bool
    ) -> tuple[int, int]:
        request = AddToTransactionRpc(key.producer, groups, is_for_offsets, name=key.name)
        joined = await self._calls.call(request, tickets)
        return joined.serial, joined.until_ms

    async def _join(
        self, key: TransactionKey, groups: list[int], owner: str | None, is_for_offsets: bool
    ) -> tuple[int, int]:
        """Register participants in protocol 2, and return the transaction's serial and deadline."""
        coordinator = coordinator_of(self._catalogue, key.name)
        request = ExtendTransactionRpc(key.name, key.producer_id, key.epoch, groups, owner)
        joined = await self._rpc.call(coordinator, JoinWithUsualGroupsRpc(request, is_for_offsets)).wait()
        for group in joined.usual_groups:  # if this fails, the offset commit adds the group again
            self._rpc.call(group, NoteRegistrationRpc(key.producer_id, joined.serial, joined.until_ms))
        return joined.serial, joined.until_ms

    async def _open(
        self, key: TransactionKey, groups: list[int], begin: _Begin, serial: int, until_ms: int
    ) -> None:
        await self._transactions.open_in_groups(
            key, serial, groups, lambda deadline_ms: begin(serial, deadline_ms), until_ms
        )

    def _status(self, name: str, row: Transaction) -> ProducerStatus:
        partitions = []
        for group in sorted(row.groups):
            partition = self._catalogue.partition_of(group)
            if partition is None:
                continue
            topic, number = partition
            if not topic.internal:
                partitions.append((topic.name, number))
        return ProducerStatus(
            name, STATES[row.state], *row.current, row.began_ms, row.timeout_ms, partitions, row.user
        )
