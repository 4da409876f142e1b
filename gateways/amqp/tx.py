"""tx.select, commit and rollback. A transaction delays publishes and acknowledgements until its commit.

As in RabbitMQ, a commit is not atomic if the broker fails during it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NoReturn

from cluster.admission.input_budget import LARGE_TRANSACTION_BYTES, TRANSACTION_SHARE
from gateways.amqp import methods
from gateways.amqp.channel import Channel, ChannelState, Handlers
from gateways.amqp.confirms import PublishTracker
from gateways.amqp.errors import AmqpError, Code
from gateways.amqp.limits import TRANSACTION_BYTES_MAX

Action = Callable[[], object]


class Transaction(ChannelState):
    def __init__(self, channel: Channel) -> None:
        super().__init__(channel)
        self._publishes: list[Action] = []
        self._settlements: list[tuple[Action, Action]] = []
        self._size_bytes = 0
        self._budget = channel.session.node.pressure.input

    def add_publish(self, publish: Action, size_bytes: int) -> None:
        self._publishes.append(publish)
        self._size_bytes += size_bytes
        session, budget = self.channel.session, self._budget
        session.transaction_bytes += size_bytes
        budget.transaction_bytes += size_bytes
        node_bytes_max = budget.memory_bytes_max // TRANSACTION_SHARE
        if session.transaction_bytes > TRANSACTION_BYTES_MAX:
            self._refuse(f"open transactions hold more than {TRANSACTION_BYTES_MAX} bytes")
        if session.transaction_bytes > LARGE_TRANSACTION_BYTES and 0 < node_bytes_max < budget.transaction_bytes:
            self._refuse(f"the transactions on this node hold more than {node_bytes_max} bytes")

    def _refuse(self, cause: str) -> NoReturn:
        reason = f"{cause}; commit more often"
        self.channel.broker.limits_reached.reached("amqp_transaction_bytes", reason)
        raise AmqpError(Code.PRECONDITION_FAILED, reason)

    def add_settlement(self, commit: Action, rollback: Action) -> None:
        """Delay an ack, nack or reject. If the channel closes first, neither action runs."""
        self._settlements.append((commit, rollback))

    async def commit(self) -> None:
        """Store the publishes before settling, so that a failure between the two loses no message."""
        size_bytes = self._size_bytes
        publishes, settlements = self._take()
        self._budget.transaction_bytes += size_bytes  # the messages stay in memory until they are stored
        try:
            for publish in publishes:
                if not self.channel.closed:
                    publish()
            await self.channel.wait_in_flight()
        finally:
            self._budget.transaction_bytes -= size_bytes
        if not self.channel.closed:
            for commit, _ in settlements:
                commit()
            await self.channel.wait_in_flight()

    def rollback(self) -> None:
        for _, rollback in reversed(self._take()[1]):
            rollback()

    def close(self) -> None:
        self._take()

    def _take(self) -> tuple[list[Action], list[tuple[Action, Action]]]:
        taken = self._publishes, self._settlements
        self.channel.session.transaction_bytes -= self._size_bytes
        self._budget.transaction_bytes -= self._size_bytes
        self._publishes, self._settlements, self._size_bytes = [], [], 0
        return taken


def _select(channel: Channel, _: methods.TxSelect) -> None:
    if channel.state(PublishTracker).confirming:
        raise AmqpError(Code.PRECONDITION_FAILED, "cannot switch from confirm to tx mode")
    channel.transactional = True
    channel.send(methods.TxSelectOk())


async def _commit(channel: Channel, _: methods.TxCommit) -> None:
    await _transaction(channel).commit()
    channel.send(methods.TxCommitOk())


def _rollback(channel: Channel, _: methods.TxRollback) -> None:
    _transaction(channel).rollback()
    channel.send(methods.TxRollbackOk())


def _transaction(channel: Channel) -> Transaction:
    if not channel.transactional:
        raise AmqpError(Code.PRECONDITION_FAILED, "channel is not transactional")
    return channel.state(Transaction)


HANDLERS: Handlers = {methods.TxSelect: _select, methods.TxCommit: _commit, methods.TxRollback: _rollback}
