"""A session's Kafka transactions. `TransactionalProducers` documents the operations.

A transactional id belongs to the user who initialized it, also between transactions. Another user needs write
permission on the id to see, use or fence it.

A `name` that comes with a partition `number` is a topic. Any other is a transactional id.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property

from msgspec.structs import replace

from cluster.transactions.table import ProducerEpoch
from node.broker.access.guard import GuardedService
from node.broker.access.offsets_topic import kafka_topic_by_id
from node.broker.kafka.transactional_producers import Committer, PartitionProducer, ProducerStatus
from node.broker.transactions import TransactionKey
from node.coordinator.kafka.group_offsets import GroupOffset
from node.coordinator.kafka.tickets import Tickets
from plait.wire.batch import BatchHeader
from replication.runtime.promise import Promise


class SessionProducers(GuardedService):
    @cached_property
    def _tickets(self) -> Tickets:
        return Tickets()

    def authorize(self, name: str, operation: str = "write") -> None:
        self._guard.transaction_key(name, operation)

    async def init(self, name: str, timeout_ms: int, held: ProducerEpoch) -> ProducerEpoch:
        name = await self._checked_name(name)
        return await self._broker.producers.init(name, timeout_ms, held, self._guard.user, self._tickets)

    async def add_partitions(self, transaction: TransactionKey, partitions: Sequence[tuple[str, int]]) -> None:
        added = [(self._guard.key("write", name), number) for name, number in partitions]
        await self._broker.producers.add_partitions(
            await self._checked_transaction(transaction), added, self._tickets
        )

    async def add_group(self, transaction: TransactionKey, group: str) -> None:
        transaction = await self._checked_transaction(transaction)
        await self._broker.producers.add_group(transaction, self._guard.committing_group_key(group), self._tickets)

    def join_partition(
        self, transaction: TransactionKey, name: str, number: int, is_added: bool = False
    ) -> Promise[bool] | None:
        """Prepare a partition for a write. `is_added` says that the producer has sent AddPartitionsToTxn."""
        topic = self._guard.key("write", name)
        transaction, owner = self._remote_transaction(transaction)
        return self._broker.producers.join_partition(transaction, topic, number, owner, is_added)

    def check_continues(self, header: BatchHeader, name: str, number: int) -> None:
        self._broker.producers.check_continues(header, self._guard.key("write", name), number)

    async def commit(
        self, transaction: TransactionKey, committer: Committer, offsets: list[GroupOffset], joins: bool = False
    ) -> None:
        """Commit offsets in a transaction. With `joins`, first add the group to it, as KIP-890 clients expect."""
        guard = self._guard
        transaction, owner = self._remote_transaction(transaction)
        for topic_id in {offset.topic_id for offset in offsets}:
            topic = kafka_topic_by_id(guard, topic_id)
            if topic is None:
                guard.refuse(f"read permission on the topic with id {topic_id}")
            guard.require("read", topic.name)
            guard.moved_group_key(committer.group, topic.name)
        committer = replace(committer, group=guard.committing_group_key(committer.group))
        if joins and offsets:
            await self._broker.producers.join_and_commit(transaction, committer, offsets, owner, self._tickets)
        else:
            await self._broker.producers.commit(transaction, committer, offsets, self._tickets)

    async def end(self, transaction: TransactionKey, committed: bool) -> None:
        await self._broker.producers.end(await self._checked_transaction(transaction), committed, self._tickets)

    async def end_epoch(self, transaction: TransactionKey, committed: bool) -> ProducerEpoch:
        transaction = await self._checked_transaction(transaction)
        return await self._broker.producers.end_epoch(transaction, committed, self._guard.user, self._tickets)

    def describe(self, name: str) -> ProducerStatus | None:
        status = self._broker.producers.describe(self._guard.transaction_key(name, "describe"))
        if status is None:
            return None
        self._require(status.name, status.user, "describe")
        return self._localize(status)

    async def led_here(self) -> list[ProducerStatus]:
        self._guard.require_login()
        pacer = self._broker.topology.pacer()  # lets other tasks run during a long list
        producers = await self._broker.producers.led_here()
        return [
            self._localize(producer)
            async for producer in pacer.each(producers)
            if self._guard.names.has(producer.name)
            and self._guard.may_use_transaction(producer.name, producer.user, "describe")
        ]

    def of_partition(self, name: str, number: int) -> list[PartitionProducer]:
        return self._broker.producers.of_partition(self._guard.key("read", name), number)

    async def _checked_transaction(self, transaction: TransactionKey) -> TransactionKey:
        return replace(transaction, name=await self._checked_name(transaction.name))

    def _remote_transaction(self, transaction: TransactionKey) -> tuple[TransactionKey, str | None]:
        """Authorize a transaction on a node that may not be its coordinator, and so cannot look up its owner.

        Return its key with the namespace, and the owner for the coordinator to verify. That is this user, or None
        if this user may use the transaction whoever owns it.
        """
        guard = self._guard
        guard.require_own_producer(transaction.producer_id)
        name, owner = guard.transaction_owner(transaction.name)
        return replace(transaction, name=name), owner

    async def _checked_name(self, transactional_id: str) -> str:
        """Check that the user may use a transactional id. Return it with its namespace."""
        qualified_id = self._guard.transaction_key(transactional_id)
        if not self._guard.unrestricted:
            owner = await self._broker.producers.owner(qualified_id)
            if owner is not None:
                self._require(qualified_id, owner)
        return qualified_id

    def _require(self, qualified_id: str, owner: str, operation: str = "write") -> None:
        if not self._guard.may_use_transaction(qualified_id, owner, operation):
            transactional_id = self._guard.names.unqualify(qualified_id)
            self._guard.refuse(f"write permission on {transactional_id!r}, the id of another user's transaction")

    def _localize(self, status: ProducerStatus) -> ProducerStatus:
        unqualify = self._guard.names.unqualify
        partitions = [(unqualify(name), number) for name, number in status.partitions]
        return replace(status, name=unqualify(status.name), partitions=partitions)
