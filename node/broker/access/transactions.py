"""A session's transactions. `BrokerTransactions` documents the operations.

A transaction belongs to the user who began it. Another user needs write permission on its id to see, end
or fence it. Once it has ended, any writer in the namespace may reuse the id.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

from msgspec.structs import replace

from cluster.transactions.table import ABORTED, COMMITTED, STATES, Decision, ProducerEpoch
from node.broker.access.guard import NAMES_CACHED, Guard, GuardedService
from node.broker.facade import Broker
from node.broker.results import TransactionInfo
from node.broker.transactions import TransactionKey
from node.delivery.subscription import Settled
from plait.wire.errors import NotFound
from replication.runtime.promise import Promise, spawn

T = TypeVar("T")


class SessionTransactions(GuardedService):
    def __init__(self, broker: Broker, guard: Guard) -> None:
        super().__init__(broker, guard)
        self._begun: dict[str, TransactionKey] = {}
        """The transactions that this session began, by their id with the namespace's prefix.

        This is only a cache, which saves asking the coordinator who owns them.
        """

    def begin(self, name: str, timeout_ms: int, attempt: int = 0) -> Promise[ProducerEpoch]:
        name = self._guard.transaction_key(name)

        def remember(begun: ProducerEpoch) -> ProducerEpoch:
            if len(self._begun) >= NAMES_CACHED:
                self._begun.clear()
            self._begun[name] = TransactionKey(name, *begun)
            return begun

        begun = self._after_check(
            name,
            lambda: self._broker.transactions.begin(name, timeout_ms, self._guard.user, attempt),
            is_begin=True,
        )
        return begun.map(remember)

    def join(self, key: TransactionKey, partitions: Sequence[tuple[str, int]]) -> Promise[None]:
        """Add partitions in which the transaction will publish or acknowledge.

        Read or write permission is enough here. Each later publish or ack checks the one that it needs.
        """
        guard = self._guard
        joined = [(guard.names.qualify(name), number) for name, number in partitions]
        for name in dict(joined):  # each name once
            if not guard.may(name, "read"):
                guard.require("write", name)
        return self._run_in_transaction(key, lambda qualified: self._broker.transactions.join(qualified, joined))

    def acknowledge(
        self, key: TransactionKey, name: str, partition: int, subscription: str, items: Sequence[Sequence[int]]
    ) -> Promise[Settled]:
        name = self._guard.key("read", name)
        subscription = self._guard.moved_group_key(subscription, name)
        self._guard.require_own_producer(key.producer_id)
        return self._run_in_transaction(
            key,
            lambda qualified: self._broker.transactions.acknowledge(
                qualified, name, partition, subscription, items
            ),
        )

    def commit(
        self,
        key: TransactionKey,
        subscription: str,
        member: str,
        generation: int,
        name: str,
        positions: Sequence[tuple[int, int]],
        seek_epoch: int,
    ) -> Promise[None]:
        """Commit a consumer's offsets as part of a transaction. `end` commits the transaction itself."""
        name = self._guard.key("read", name)
        subscription = self._guard.moved_group_key(subscription, name)
        self._guard.require_own_producer(key.producer_id)
        arguments = subscription, member, generation, name, positions, seek_epoch
        return self._run_in_transaction(
            key, lambda qualified: self._broker.transactions.commit(qualified, *arguments)
        )

    def end(self, key: TransactionKey, committed: bool) -> Promise[Decision]:
        """Commit or abort. Aborting a transaction that another session began is audited."""

        def end(qualified: TransactionKey) -> Promise[Decision]:
            if committed or self._begun.get(qualified.name) == qualified:
                return self._broker.transactions.end(qualified, committed)
            with self._guard.log("abort transaction", qualified.name) as audited:
                return audited.follow(self._broker.transactions.end(qualified, committed))

        return self._run_in_transaction(key, end)

    def names(self) -> Promise[list[TransactionInfo]]:
        guard = self._guard
        guard.require_login()

        def visible(transactions: list[TransactionInfo]) -> list[TransactionInfo]:
            return [
                transaction
                for transaction in transactions
                if guard.names.has(transaction.name)
                and guard.may_use_transaction(transaction.name, transaction.user or None, "describe")
            ]

        return guard.localized(self._broker.transactions.names().map(visible))

    def describe(self, name: str) -> Promise[TransactionInfo]:
        described = self._broker.transactions.describe(self._guard.transaction_key(name, "describe"))
        return self._guard.localized(described.map(lambda info: self._require(info, "describe")))

    def _run_in_transaction(
        self, key: TransactionKey, request: Callable[[TransactionKey], Promise[T]]
    ) -> Promise[T]:
        """Add the namespace to a transaction's key, and run `request` with it if the user may use it."""
        qualified = replace(key, name=self._guard.transaction_key(key.name))
        if self._begun.get(qualified.name) == qualified:
            return request(qualified)
        return self._after_check(qualified.name, lambda: request(qualified))

    def _after_check(self, name: str, request: Callable[[], Promise[T]], is_begin: bool = False) -> Promise[T]:
        """Ask the coordinator who owns a transaction, and run `request` unless the user may not use it."""
        if self._guard.unrestricted:
            return request()

        async def run() -> T:
            try:
                info = await self._broker.transactions.describe(name).wait()
            except NotFound:  # an unused id has no owner
                pass
            else:
                has_ended = info.state in (STATES[COMMITTED], STATES[ABORTED])
                takes_unowned_id = is_begin and has_ended and not info.user  # it was last used without a login
                if not takes_unowned_id:
                    self._require(info)
            return await request().wait()

        return spawn(self._broker.tasks, "broker/transaction", run())

    def _require(self, info: TransactionInfo, operation: str = "write") -> TransactionInfo:
        # A transaction without a user has no owner, so everyone is checked as another user would be.
        if not self._guard.may_use_transaction(info.name, info.user or None, operation):
            name = self._guard.names.unqualify(info.name)
            self._guard.refuse(f"write permission on {name!r}, the id of another user's transaction")
        return info
