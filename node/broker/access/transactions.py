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

    def begin(self, name: str, timeout_ms: int, attempt: int = 0) -> Promise[ProducerEpoch]:
        name = self._name(name)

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
        """Add partitions to publish to or acknowledge in. Those requests check the specific right."""
        guard = self._guard
        joined = [(guard.names.qualify(name), number) for name, number in partitions]
        for name in dict(joined):
            if not guard.may(name, "read"):
                guard.require("write", name)
        return self._in(key, lambda stored: self._broker.transactions.join(stored, joined))

    def acknowledge(
        self, key: TransactionKey, name: str, partition: int, subscription: str, items: Sequence[Sequence[int]]
    ) -> Promise[Settled]:
        name, subscription = self._guard.key("read", name), self._guard.group_key(subscription)
        self._guard.require_own_producer(key.producer_id)
        return self._in(
            key, lambda stored: self._broker.transactions.acknowledge(stored, name, partition, subscription, items)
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
        name, subscription = self._guard.key("read", name), self._guard.group_key(subscription)
        self._guard.require_own_producer(key.producer_id)
        arguments = subscription, member, generation, name, positions, seek_epoch
        return self._in(key, lambda stored: self._broker.transactions.commit(stored, *arguments))

    def end(self, key: TransactionKey, committed: bool) -> Promise[Decision]:
        def end(stored: TransactionKey) -> Promise[Decision]:
            if committed or self._begun.get(stored.name) == stored:
                return self._broker.transactions.end(stored, committed)
            with self._guard.log("abort transaction", stored.name) as audited:
                return audited.follow(self._broker.transactions.end(stored, committed))

        return self._in(key, end)

    def names(self) -> Promise[list[TransactionInfo]]:
        guard = self._guard
        guard.require_login()

        def visible(found: list[TransactionInfo]) -> list[TransactionInfo]:
            return [
                each
                for each in found
                if guard.names.has(each.name)
                and guard.may_use_transaction(each.name, each.user or None, "describe")
            ]

        return guard.localized(self._broker.transactions.names().map(visible))

    def describe(self, name: str) -> Promise[TransactionInfo]:
        described = self._broker.transactions.describe(self._guard.transaction_key(name, "describe"))
        return self._guard.localized(described.map(lambda found: self._require(found, "describe")))

    def _name(self, name: str) -> str:
        return self._guard.transaction_key(name)

    def _in(self, key: TransactionKey, request: Callable[[TransactionKey], Promise[T]]) -> Promise[T]:
        stored = replace(key, name=self._name(key.name))
        if self._begun.get(stored.name) == stored:
            return request(stored)
        return self._after_check(stored.name, lambda: request(stored))

    def _after_check(self, name: str, request: Callable[[], Promise[T]], is_begin: bool = False) -> Promise[T]:
        if self._guard.unrestricted:
            return request()

        async def run() -> T:
            try:
                found = await self._broker.transactions.describe(name).wait()
            except NotFound:
                pass
            else:
                if not (is_begin and found.state in (STATES[COMMITTED], STATES[ABORTED])):
                    self._require(found)
            return await request().wait()

        return spawn(self._broker.tasks, "broker/transaction", run())

    def _require(self, found: TransactionInfo, operation: str = "write") -> TransactionInfo:
        if not self._guard.may_use_transaction(found.name, found.user or None, operation):
            name = self._guard.names.unqualify(found.name)
            self._guard.refuse(f"write permission on {name!r}, the id of another user's transaction")
        return found
