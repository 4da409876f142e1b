"""Transactional consume-transform-produce clients.

Each transaction acknowledges an order and publishes an invoice and a mail. The clients also abort, are cancelled,
abandon open transactions and fence each other.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Any

import trio

from plait.client.client import Client, Queue, Topic
from plait.client.messages.types import Leased
from plait.client.network.connection import ignore_reply
from plait.client.queues.consumer import Consumer as Consuming
from plait.client.transaction import Transaction
from plait.wire.errors import PlaitError
from plait.wire.native.declaration import Request
from plait.wire.native.requests.transactions import BeginTransaction, EndTransaction, JoinTransaction
from tests.history.filter_clients import PICKED, ROUTE, FilteredConsumer, FilteredReader, is_picked, route_of
from tests.history.ledger import Book
from tests.history.programs import LOOK_S, Consumer, Machine, Program, as_it_is
from tests.history.subscription_clients import see_subscription
from tests.history.transaction_ledger import INVOICES, MAILS, ORDERS, TransactionLedger, TransactionRecord

LIMITS_S = (1.0, 3.0, 10.0)
"""Time limits of transactions."""
PAUSES = 4
"""So many times longer than others suppliers think: each order costs several rounds of replication."""
REPLACED, LEFT, CANCELLED, GIVEN_UP = 0.06, 0.14, 0.2, 0.3
"""Below which number, of those from 0 to 1, a transaction that is drawn ends so; others are committed."""
LATE = 0.3
"""The chance that a request of an earlier transaction arrives during a transaction."""


class TransactionProgram(Program):
    """Base of the transaction workload programs."""

    def __init__(self, machine: Machine, client: Client, deals: TransactionLedger) -> None:
        super().__init__(machine, client)
        self.deals = deals

    async def place(self, name: str) -> Queue | Topic:
        """The topic or queue of that name, made if it is not there."""
        shape = self.world.plan.shape
        settings: dict[str, Any] = {"partitions": shape.partitions, "replicas": shape.replicas}
        if name == INVOICES:
            return await self.insist(lambda: as_it_is(self.client.topic, name, settings))
        settings["lease_ms"] = shape.lease_ms
        return await self.insist(lambda: as_it_is(self.client.queue, name, settings))


class OrderPublisher(TransactionProgram):
    """Publishes orders, some of them several in a batch."""

    name = "supplier"
    publishes = True

    async def run(self) -> None:
        """Until the faults are over."""
        orders, book = await self.place(ORDERS), self.deals.orders
        while not self.world.healed.is_set():
            for _ in range(PAUSES):
                await self.think()
            values = list[bytes]()
            for _ in range(self.random.choice((1, 1, 2, 8))):
                values.append(self.new_value())
                book.begin(values[-1], self.who, self._number)
            try:
                await orders.publish_many(values)
            except PlaitError as error:
                self.reached(error)
                if not error.unknown and len(values) == 1:  # of many some may be stored
                    book.refused(values[0])
                continue
            for value in values:
                book.stored(value)


class OrderProcessor(TransactionProgram):
    """Processes orders in transactions, and may be fenced."""

    name = "dealer"

    async def run(self) -> None:
        """Until everything has arrived."""
        orders = await self.place(ORDERS)
        self._invoices, self._mails = await self.place(INVOICES), await self.place(MAILS)
        assert isinstance(orders, Queue)
        self._late: deque[Request] = deque(maxlen=8)
        while not self.world.emptied.is_set():
            try:
                async with orders.consume(prefetch=self.random.choice((1, 4, 20))) as consumer:
                    for _ in range(self.random.choice((3, 30))):
                        if self.world.emptied.is_set() or not await self._turn(consumer):
                            break
            except PlaitError as error:
                self.reached(error)
                await self.think()

    async def _turn(self, consumer: Consuming) -> bool:
        """Take some and answer them; whether to go on with this consumer."""
        taken: list[Leased] = []
        with trio.move_on_after(LOOK_S):
            for _ in range(self.random.choice((1, 1, 3))):
                taken.append(await anext(consumer))
        for order in taken:
            place = order.partition, order.offset
            self.deals.orders.seen(order.value, place)
            self.deals.orders.handed(place, order.deliveries, self.who)
        if taken and not self.world.healed.is_set() and self.random.random() < 0.1:
            await taken.pop().nack(self.random.choice((0.3, 3)))  # so that some are there long after the others
        return not taken or await self._answer(taken)

    async def _answer(self, taken: list[Leased], *, replaces: bool = False) -> bool:
        """In one transaction; see `_turn`. `replaces`: it is begun while another one has the name."""
        draw = 1.0 if replaces or self.world.healed.is_set() else self.random.random()
        name = f"dealer-{self.machine.number}"
        async with AsyncExitStack() as stack:
            transaction = self.client.transaction(name, timeout_s=self.random.choice(LIMITS_S))
            await stack.enter_async_context(transaction)
            deal = self.deals.begun(name, self.who)
            self._send_late(transaction)
            try:
                own = taken[1:] if draw < REPLACED else taken
                for order in own:
                    await self._work(transaction, deal, order)
                if draw < REPLACED:
                    await self._answer(taken[:1], replaces=True)
                    self.world.events.reached("transaction replaced")
                elif draw < LEFT:
                    if self.random.random() < 0.5:
                        await transaction._prepare()  # what comes of that is left, too
                    stack.pop_all()
                    self.world.events.reached("transaction abandoned")
                    return False
                elif CANCELLED <= draw < GIVEN_UP:
                    await transaction.abort()
                    self.deals.given_up(deal)
                    self.world.events.reached("transaction aborted")
                    return True
                await self._commit(transaction, deal, own, cancelled=draw < CANCELLED)
            except PlaitError as error:
                self.reached(error)
                if not deal.asked or not error.unknown:
                    self.deals.given_up(deal)
                await transaction.abort()
                return False  # some may be on lease still
        return True

    def _send_late(self, current: Transaction) -> None:
        """Send requests of the id's earlier transactions, as a replaced connection can deliver them."""
        connection, key = current._connection, current._key
        assert key is not None, "it has begun"
        if self._late and connection.up and self.random.random() < LATE:
            connection.post(self.random.choice(self._late), ignore_reply)
            self.world.events.reached("late request of a transaction")
        self._late += (
            BeginTransaction(current.name, 1_000, connection.begin_attempt),
            JoinTransaction(*key, {MAILS: [0]}),
            EndTransaction(*key, True),
            EndTransaction(*key, False),
        )

    async def _work(self, transaction: Transaction, deal: TransactionRecord, order: Leased) -> None:
        for where, book in ((self._invoices, self.deals.invoices), (self._mails, self.deals.mails)):
            value = self.new_value()
            self.deals.publishing(deal, book, value, self._number)
            key = b"key %d" % self.random.randrange(4) if self.random.random() < 0.5 else None
            await transaction.publish(where, value, key=key, headers={ROUTE: route_of(value).encode()})
        await transaction.ack(order)

    async def _commit(
        self, transaction: Transaction, deal: TransactionRecord, orders: list[Leased], *, cancelled: bool
    ) -> None:
        self.deals.asking(deal, orders)
        with trio.move_on_after(self.random.uniform(0, 0.1) if cancelled else math.inf) as patience:
            await transaction.commit()
        if patience.cancelled_caught:
            self.world.events.reached("commit cancelled")
            return
        self.deals.committed(deal)
        self.world.events.reached("transaction committed")
        self.world.events.note("committed", str(deal), len(orders))


class MailConsumer(TransactionProgram, Consumer):
    """Takes what transactions publish to a queue, as consumers do."""

    name = "postman"

    @property
    def book(self) -> Book:
        """See Consumer."""
        return self.deals.mails

    async def queue(self) -> Queue:
        """See Program."""
        found = await self.place(MAILS)
        assert isinstance(found, Queue)
        return found


class InvoiceReader(TransactionProgram):
    """Reads the invoices topic, where aborted transactions leave gaps."""

    name = "bookkeeper"

    async def run(self) -> None:
        """Until everything has arrived."""
        invoices, book = await self.place(INVOICES), self.deals.invoices
        assert isinstance(invoices, Topic)
        at = dict.fromkeys(range(invoices.partitions), 0)
        while not self.world.emptied.is_set():
            try:
                async with invoices.read(from_=dict(at), nearest=self.random.random() < 0.3) as reader:
                    while not self.world.emptied.is_set():
                        with trio.move_on_after(LOOK_S):
                            message = await anext(reader)
                            place = message.partition, message.offset
                            if message.offset < at[message.partition]:
                                self.world.events.violation(f"{self.who} reads {place} again")
                            at[message.partition] = message.offset + 1
                            book.seen(message.value, place)
            except PlaitError as error:
                self.reached(error)
                await self.think()


def dealers_of(machine: Machine, client: Client, deals: TransactionLedger | None) -> list[Program]:
    """What runs on a machine besides, where there are transactions."""
    if deals is None:
        return []
    kinds: dict[int, tuple[type[TransactionProgram | FilteredConsumer | FilteredReader], ...]] = {
        1: (OrderPublisher, OrderProcessor, MailConsumer, FilteredConsumer),
        2: (OrderProcessor, InvoiceReader, FilteredReader),
    }
    return [kind(machine, client, deals) for kind in kinds.get(machine.number, ())]


async def see_deals(client: Client, deals: TransactionLedger, tell: Callable[[str], None]) -> None:
    """Wait until everything is answered, and judge; `tell`: what is missing."""
    orders, mails = await client.queue(ORDERS), await client.queue(MAILS)
    invoices = await client.topic(INVOICES)
    while True:
        known_orders = len(deals.orders.places)
        waiting = (await orders.backlog()).records, len(deals.orders.left())
        unended = [(each["name"], each["state"]) for each in await client.transactions()]
        sent = (await mails.backlog()).records, len(deals.mails.left())
        if any((*waiting, *unended, *sent)):
            tell(f"orders {waiting}, transactions {unended}, mails {sent}")
            await trio.sleep(LOOK_S)
            continue
        content: dict[int, list[tuple[int, bytes]]] = {partition: [] for partition in range(invoices.partitions)}
        async for message in invoices.read(to_end=True):
            content[message.partition].append((message.offset, message.value))
        if len(deals.orders.places) == known_orders:  # a publish whose outcome was unknown can be stored this late
            break
    deals.finish(content)
    wanted = [value for records in content.values() for _, value in records if is_picked(value)]
    await see_subscription(invoices, PICKED, deals.picked, wanted, tell)
