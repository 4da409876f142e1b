"""Transactions of the client against a scripted broker: what a commit says when it is not alone."""

from __future__ import annotations

import anyio
import pytest
import trio.testing

import plait
from plait.wire import Buffer
from plait.wire.errors import PlaitError
from plait.wire.messages import Publish, Request, ok
from plait.wire.transactions import BeginTransaction, EndTransaction
from tests.unit.plait.client.peer import Peer, PeerStream, Verdict
from tests.unit.plait.client.test_client import connect


class Coordinator(Peer):
    """It commits whatever it is asked to."""

    def carry_out(self, stream: PeerStream, request: Request, payload: memoryview) -> list[Buffer] | None:
        if isinstance(request, BeginTransaction):
            return ok(request.correlation, 7, 0)
        if isinstance(request, EndTransaction):
            return ok(request.correlation, {"committed": request.committed, "why": "", "finished": True})
        return super().carry_out(stream, request, payload)


async def test_whoever_closes_the_client_does_not_know_what_became_of_a_commit(
    autojump_clock: trio.testing.MockClock,
) -> None:
    peer = Coordinator()
    errors: list[PlaitError] = []

    async def commit(transaction: plait.Transaction) -> None:
        try:
            await transaction.commit()
        except PlaitError as error:
            errors.append(error)

    async with anyio.create_task_group() as tasks, connect(peer) as client:
        transaction = client.transaction("billing")
        await transaction.__aenter__()
        await transaction.publish(await client.topic("invoices"), b"1")
        peer.script = lambda request: "mute" if isinstance(request, EndTransaction) else "carry out"
        tasks.start_soon(commit, transaction)
        await anyio.sleep(1)
    assert peer.count(EndTransaction) > 0
    assert [type(error) for error in errors] == [plait.OutcomeUnknown]


async def test_nothing_comes_to_a_transaction_that_is_being_committed(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """It would be told that it is taken, and be lost."""
    peer = Coordinator()

    def script(request: Request) -> Verdict:
        if isinstance(request, Publish) and peer.count(Publish) == 1:
            peer.unreachable = True
            return "lose"
        return "carry out"

    peer.script = script
    async with connect(peer) as client, anyio.create_task_group() as tasks:
        invoices = await client.topic("invoices")
        transaction = client.transaction("billing")
        await transaction.__aenter__()
        await transaction.publish(invoices, b"1")
        tasks.start_soon(transaction.commit)
        await anyio.sleep(0.1)
        assert peer.unreachable
        with pytest.raises(plait.Closed, match="is being committed"):
            await transaction.publish(invoices, b"2")
        peer.unreachable = False
    assert peer.values("invoices") == [b"1"]


async def test_what_was_acknowledged_in_a_transaction_that_failed_is_not_in_the_next_one_unnoticed(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """The message is back in its queue: it comes again, and must not have results by then."""
    peer = Coordinator()
    async with connect(peer) as client:
        orders, invoices = await client.queue("orders"), await client.topic("invoices")
        await orders.publish(b"1")
        async with orders.consume() as consumer:
            order = await anext(consumer)
            async with client.transaction("billing") as transaction:
                await transaction.ack(order)
                await transaction.ack(order)  # twice in one does no harm
                await transaction.abort()
            transaction = await client.transaction("billing").__aenter__()
            await transaction.publish(invoices, b"for 1")
            for attempt in (transaction.ack(order), transaction.commit()):
                with pytest.raises(plait.LeaseLost):
                    await attempt
    assert not any(request.committed for request in peer.requests if isinstance(request, EndTransaction))
