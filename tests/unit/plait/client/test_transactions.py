"""Client transactions against a scripted broker: commits that race with other operations."""

from __future__ import annotations

import anyio
import pytest
import trio.testing

import plait
from plait.wire import Buffer
from plait.wire.errors import PlaitError
from plait.wire.native.declaration import Request
from plait.wire.native.requests.core import Publish
from plait.wire.native.requests.transactions import BeginTransaction, EndTransaction
from plait.wire.native.responses import ok
from tests.unit.plait.client.client_helpers import connect
from tests.unit.plait.client.peer import Peer, PeerStream, Verdict


class Coordinator(Peer):
    """It commits whatever it is asked to."""

    def carry_out(self, stream: PeerStream, request: Request, payload: memoryview) -> list[Buffer] | None:
        if isinstance(request, BeginTransaction):
            return ok(request.correlation, 7, 0)
        if isinstance(request, EndTransaction):
            return ok(request.correlation, {"committed": request.committed, "why": "", "finished": True})
        return super().carry_out(stream, request, payload)


async def test_closing_client_during_commit_gives_unknown_outcome(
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


async def test_committing_transaction_rejects_new_operations(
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


async def test_ack_from_failed_transaction_is_not_silently_reused(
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
