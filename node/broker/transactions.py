"""Transaction operations: begin, add partitions, acknowledge, commit offsets, and commit or abort.

Transactional batches use the normal publish path. The coordinator records a partition before the transaction opens
there, so it can end the transaction everywhere after any crash.

`groups` are a transaction's participants.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from msgspec import Struct, convert

from cluster.auth.producer_ids import bind_producer_id
from cluster.model.names import check_subscription_name, check_transaction_name
from cluster.transactions.fences import LATE_MS
from cluster.transactions.table import FENCED, TRANSACTION_MS_MIN, Decision, ProducerEpoch
from node.broker.consume.offsets import check_positions
from node.broker.results import TransactionInfo
from node.broker.service import BrokerService, spawned
from node.coordinator.offsets import ANY_SEEK, resolve_seek_epoch
from node.coordinator.registry import coordinator_groups, coordinator_of
from node.delivery.subscription import Settled
from node.rpc.base import Rpc
from node.rpc.transactions import (
    AddParticipantsRpc,
    BeginAttemptRpc,
    BeginTransactionRpc,
    DescribeTransactionsRpc,
    EndTransactionRpc,
    StageOffsetsRpc,
    TransactionalCommandRpc,
)
from node.state.commands import transactions
from plait.wire.errors import NotFound, ProducerFenced, SettingInvalid, TransactionAborted
from replication.runtime.pacing import paced


class TransactionKey(Struct, frozen=True):
    """Identifies a transaction by its transactional id and the result of `begin`."""

    name: str
    producer_id: int
    epoch: int

    @property
    def producer(self) -> ProducerEpoch:
        return ProducerEpoch(self.producer_id, self.epoch)


class BrokerTransactions(BrokerService):
    """Routes transaction requests to coordinators and partitions (`Broker.transactions`)."""

    @spawned("begin")
    async def begin(self, name: str, timeout_ms: int, user: str = "", attempt: int = 0) -> ProducerEpoch:
        """Begin a transaction that aborts after `timeout_ms`. An open one with the same id is aborted and fenced.

        Rejects with NameInvalid, SettingInvalid or LimitReached, or with Overloaded while the previous transaction
        is ending. `attempt` numbers a client's requests, so that a delayed one cannot fence a later one.
        It is 0 if the client does not number them.
        """
        check_transaction_name(name)
        self.check_timeout(timeout_ms, TRANSACTION_MS_MIN)
        producer_id = await self.new_producer_id(user)
        request: Rpc[ProducerEpoch] = BeginTransactionRpc(name, producer_id, timeout_ms, user)
        if attempt:
            request = BeginAttemptRpc(name, producer_id, timeout_ms, user, attempt)
        return await self._rpc.call(self._coordinator(name), request).wait()

    async def new_producer_id(self, user: str) -> int:
        """Allocate a producer id that only `user` may use."""
        producer_id, _ = await self._metadata.new_producer()
        return bind_producer_id(producer_id, user)

    @spawned("join")
    async def join(self, key: TransactionKey, partitions: Sequence[tuple[str, int]]) -> None:
        """Add (name, partition) pairs to a transaction. Required before it publishes or acknowledges there.

        Rejects with TransactionAborted or ProducerFenced if it has ended, or with NotFound, BadRequest or
        Overloaded.
        """
        groups = []
        for name, number in partitions:
            topic = await self._resolver.find_or_refresh(name)
            if not 0 <= number < len(topic.groups):
                raise NotFound(f"{name} has no partition {number}; nothing was done")
            groups.append(topic.groups[number])
        await self._join_and_open(key, groups, partial(self.begin_request, key.producer_id, key.epoch))

    @spawned("acknowledge")
    async def acknowledge(
        self, key: TransactionKey, name: str, partition: int, subscription: str, items: Sequence[Sequence[int]]
    ) -> Settled:
        """Acknowledge [lease id, first, last] ranges when the transaction commits.

        If any lease was lost, none is acknowledged. Rejects with TransactionAborted if the transaction has ended
        or has not joined the partition.
        """
        topic = await self._resolver.find_or_refresh(name)
        if not 0 <= partition < len(topic.groups):
            raise NotFound(f"{name} has no partition {partition}; nothing was done")
        ranges = [list(item) for item in items]
        command = transactions.ack(key.producer_id, key.epoch, subscription, ranges)
        records, lost = await self._rpc.call(topic.groups[partition], TransactionalCommandRpc(command)).wait()
        return Settled(records, [(first, last) for first, last in lost])

    @spawned("commit")
    async def commit(
        self,
        key: TransactionKey,
        subscription: str,
        member: str,
        generation: int,
        name: str,
        positions: Sequence[tuple[int, int]],
        seek_epoch: int = ANY_SEEK,
    ) -> None:
        """Stage offsets that take effect when the transaction commits, unless there was a seek since `seek_epoch`.

        This commits offsets only; `end` commits the transaction.
        `member` is "" outside a consumer group. Rejects like `ConsumerGroups.commit` and `join`.
        """
        check_subscription_name(subscription)
        topic = await self._resolver.find_or_refresh(name, "topic")
        check_positions(topic, positions)
        seek_epoch = resolve_seek_epoch(seek_epoch, topic.topic_id)
        if not positions:  # empty commits would escape the limit on staged offsets
            return

        def stage(until_ms: int) -> Rpc[Any]:
            transaction = (key.producer_id, key.epoch, until_ms)
            return StageOffsetsRpc(
                *transaction, subscription, member, generation, topic.topic_id, positions, seek_epoch
            )

        # Staging the offsets also opens the transaction at the subscription's coordinator.
        await self._join_and_open(key, [self._coordinator(subscription)], stage)

    @spawned("end")
    async def end(self, key: TransactionKey, committed: bool, reason: str = "") -> Decision:
        """Commit or abort a transaction. The first decision is final, so retries are safe.

        Rejects with TransactionAborted or ProducerFenced on committing an aborted transaction, and with
        OutcomeUnknown if the decision is no longer recorded.
        """
        request = EndTransactionRpc(key.name, key.producer_id, key.epoch, committed, reason)
        decision = await self._rpc.call(self._coordinator(key.name), request).wait()
        if committed and not decision.committed:
            error_class = ProducerFenced if decision.why == FENCED else TransactionAborted
            raise error_class(
                f"the transaction {key.name} was aborted ({decision.why or 'on request'}) and had no "
                "effect; retry in a new transaction",
                why=decision.why,
            )
        return decision

    @spawned("transactions")
    async def names(self) -> list[TransactionInfo]:
        """List the unfinished transactions."""
        groups = coordinator_groups(self._catalogue)
        # The empty id asks a coordinator for all its unfinished transactions.
        pending = [self._rpc.call(group, DescribeTransactionsRpc("")) for group in groups]
        rows = []
        for promise in pending:
            async for row in paced(self._clock, await promise.wait()):
                rows.append(self._with_names(row))
        return sorted(rows, key=lambda row: row.name)

    @spawned("transaction")
    async def describe(self, name: str) -> TransactionInfo:
        """Describe the latest transaction with this id. Rejects with NotFound."""
        check_transaction_name(name)
        rows = await self._rpc.call(self._coordinator(name), DescribeTransactionsRpc(name)).wait()
        if not rows:
            raise NotFound(f"there is no recent transaction with the id {name!r}")
        return self._with_names(rows[0])

    def check_timeout(self, timeout_ms: int, lowest_ms: int) -> None:
        highest_ms = self._catalogue.shared_settings.values.max_transaction_timeout_ms
        if not lowest_ms <= timeout_ms <= highest_ms:
            raise SettingInvalid(
                f"the transaction timeout must be from {lowest_ms:,} to {highest_ms:,} ms, not {timeout_ms:,}; "
                "the cluster setting max_transaction_timeout_ms is the upper limit"
            )

    def begin_request(self, producer_id: int, serial: int, until_ms: int) -> Rpc[Any]:
        """Build the request that opens a transaction in a partition.

        A `serial` orders one producer's transactions. For Plait's own clients it is the producer's epoch.
        """
        return TransactionalCommandRpc(transactions.begin(producer_id, serial, until_ms, has_level_7=True))

    async def _join_and_open(
        self, key: TransactionKey, groups: Sequence[int], begin: Callable[[int], Rpc[Any]]
    ) -> None:
        until_ms = await self._join_groups(key, key.epoch, groups)
        return await self.open_in_groups(key, key.epoch, groups, begin, until_ms)

    async def open_in_groups(
        self,
        key: TransactionKey,
        serial: int,
        groups: Sequence[int],
        begin: Callable[[int], Rpc[Any]],
        until_ms: int,
    ) -> None:
        """Open the transaction in `groups`, which the coordinator has already registered as participants.

        `until_ms` is the coordinator's deadline for that. `begin` takes a deadline and builds the request.

        If clock skew makes a group reject the deadline as past, confirm with the coordinator that the transaction
        is still open, then retry with a deadline based on that group's clock.
        """
        fast_clocks_ms: dict[int, int] = {}  # the time of each group whose clock is past the deadline
        calls = [(group, self._rpc.call(group, begin(until_ms))) for group in groups]
        for group, pending in calls:
            try:
                await pending.wait()
            except TransactionAborted as refused:
                if refused.clock_ms is None:
                    raise
                fast_clocks_ms[group] = refused.clock_ms
        if fast_clocks_ms:
            await self._join_groups(key, serial, list(fast_clocks_ms))  # raises if the transaction has ended
            retries = [
                self._rpc.call(group, begin(clock_ms + LATE_MS)) for group, clock_ms in fast_clocks_ms.items()
            ]
            for pending in retries:
                await pending.wait()

    async def _join_groups(self, key: TransactionKey, serial: int, groups: Sequence[int]) -> int:
        """Register participants with the coordinator, and return the deadline for opening the transaction."""
        request = AddParticipantsRpc(key.name, key.producer_id, serial, groups)
        return await self._rpc.call(self._coordinator(key.name), request).wait()

    def _with_names(self, row: dict[str, Any]) -> TransactionInfo:
        """Replace the Raft groups in a coordinator's row with topic names and partition numbers."""
        catalogue = self._catalogue
        partitions = []
        for group in row.pop("groups"):
            partition = catalogue.partition_of(group)
            if partition is not None:
                topic, number = partition
                partitions.append({"name": topic.name, "partition": number})
        return convert({**row, "partitions": partitions}, TransactionInfo)

    def _coordinator(self, name: str) -> int:
        return coordinator_of(self._catalogue, name)
