"""Handlers for transaction requests."""

from __future__ import annotations

from typing import Any

from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from node.broker import FENCED, Decision, ProducerEpoch, Settled, TransactionKey
from plait.wire import Buffer
from plait.wire.errors import LimitReached
from plait.wire.native import responses
from plait.wire.native.requests import transactions
from replication.runtime.promise import Promise


@handles(transactions.BeginTransaction)
def begin(session: Session, request: transactions.BeginTransaction, _: memoryview) -> None:
    """Begin a transaction. Raises LimitReached if the connection has too many open transactions."""
    limit = session.limits.transactions_max
    if len(session.transactions) >= limit and request.transaction not in session.transactions:
        raise LimitReached(
            f"this connection has {limit:,} open transactions, which is its limit; commit or abort some of them",
            reason="connection_transactions",
            limit=limit,
        )
    # The entry counts against the limit at once. Its value is None until the broker assigns an id and epoch.
    session.transactions.setdefault(request.transaction, None)

    def track(promise: Promise[ProducerEpoch]) -> None:
        if promise.error is None:
            session.transactions[request.transaction] = promise.result()
        elif session.transactions.get(request.transaction) is None:  # keep an earlier attempt's id and epoch
            session.transactions.pop(request.transaction, None)

    def begun(value: ProducerEpoch) -> list[Buffer]:
        return responses.ok(request.correlation, *value)

    promise = session.broker.transactions.begin(request.transaction, request.timeout_ms, request.attempt)
    promise.then(track)
    session.reply_with(request.correlation, promise, begun)


@handles(transactions.JoinTransaction)
def join(session: Session, request: transactions.JoinTransaction, _: memoryview) -> None:
    """Add partitions to a transaction."""
    partitions = [(name, number) for name, numbers in request.partitions.items() for number in numbers]
    promise = session.broker.transactions.join(_key(request), partitions)
    session.reply_empty(request.correlation, promise)


@handles(transactions.TakeInTransaction)
def acknowledge(session: Session, request: transactions.TakeInTransaction, _: memoryview) -> None:
    """Acknowledge received records as part of a transaction."""

    def settled(value: Settled) -> list[Buffer]:
        return responses.ok(request.correlation, value.records, [list(lost) for lost in value.lost])

    session.consumers.on_acked_in_transaction(request)
    promise = session.broker.transactions.acknowledge(
        _key(request),
        request.name,
        request.partition,
        request.subscription,
        request.ranges,
    )
    session.reply_with(request.correlation, promise, settled)


@handles(transactions.CommitInTransaction)
def commit(session: Session, request: transactions.CommitInTransaction, _: memoryview) -> None:
    """Commit a subscription's offsets as part of a transaction. `end` commits the transaction itself."""
    promise = session.broker.transactions.commit(
        _key(request),
        request.subscription,
        request.member,
        request.generation,
        request.name,
        list(request.positions),
        request.sought,  # identifies the last reset of the offsets that the reader has seen
    )
    session.reply_empty(request.correlation, promise)


@handles(transactions.EndTransaction)
def end(session: Session, request: transactions.EndTransaction, _: memoryview) -> None:

    def decided(value: Decision) -> list[Buffer]:
        return responses.ok(request.correlation, {**value._asdict(), "fenced": value.why == FENCED})

    # Stop counting the transaction against the connection's limit, unless a newer one has taken its name.
    if session.transactions.get(request.transaction) == (request.producer_id, request.epoch):
        del session.transactions[request.transaction]
    promise = session.broker.transactions.end(_key(request), request.committed)
    session.reply_with(request.correlation, promise, decided)


@handles(transactions.Transactions)
def names(session: Session, request: transactions.Transactions, _: memoryview) -> None:
    """List the unfinished transactions in the client's namespace."""

    session.reply(request.correlation, session.broker.transactions.names())


@handles(transactions.DescribeTransaction)
def describe(session: Session, request: transactions.DescribeTransaction, _: memoryview) -> None:
    """Describe the most recent transaction with the requested transactional id."""

    promise = session.broker.transactions.describe(request.transaction)
    session.reply(request.correlation, promise)


def _key(request: Any) -> TransactionKey:
    return TransactionKey(request.transaction, request.producer_id, request.epoch)
