"""Clients that filter the invoices topic, through a shared subscription or by reading it from the start."""

from __future__ import annotations

from zlib import crc32

from plait.client.client import Client, Topic
from plait.client.messages.types import Leased
from plait.client.queues.consumer import Consumer
from plait.wire.errors import PlaitError
from plait.wire.filters import Filter
from tests.history.programs import Machine, Program, as_it_is
from tests.history.subscription_clients import SharedConsumer
from tests.history.transaction_ledger import INVOICES, TransactionLedger

ROUTE = "route"
"""The header that says where an invoice goes."""
PLACES = ("here", "there", "far away")
PICKED = "picked"
"""The subscription's name; it wants what goes to the first place."""


def route_of(value: bytes) -> str:
    """What its header says."""
    return f"invoice.{PLACES[crc32(value) % len(PLACES)]}"


def is_picked(value: bytes) -> bool:
    """Whether the subscription wants it."""
    return route_of(value) == f"invoice.{PLACES[0]}"


def filters_of(place: str) -> tuple[Filter, ...]:
    """Each wants what goes there."""
    return Filter({ROUTE: f"invoice.{place}"}), Filter(pattern=f"*.{place}", header=ROUTE)


async def invoices_of(program: Program) -> Topic:
    """The topic, made if there is none."""
    shape = program.world.plan.shape
    settings = {"partitions": shape.partitions, "replicas": shape.replicas}
    found = await program.insist(lambda: as_it_is(program.client.topic, INVOICES, settings))
    assert isinstance(found, Topic)
    return found


class FilteredConsumer(SharedConsumer):
    """Consumes what goes to one place."""

    name = "picker"
    subscription = PICKED

    def __init__(self, machine: Machine, client: Client, deals: TransactionLedger) -> None:
        super().__init__(machine, client, deals.picked)
        self._invoices = deals.invoices

    async def topic(self) -> Topic:
        """See Program."""
        return await invoices_of(self)

    def consume(self, topic: Topic, prefetch: int) -> Consumer:
        """See SharedConsumer."""
        return topic.subscribe(self.subscription, shared=True, prefetch=prefetch, filter=filters_of(PLACES[0])[1])

    async def take(self, message: Leased) -> None:
        """See SharedConsumer. It sees what is committed, as everybody does."""
        self._invoices.seen(message.value, (message.partition, message.offset))
        if not is_picked(message.value):
            self.world.events.violation(f"{self.who} is given what goes to {route_of(message.value)}")
        await super().take(message)


class FilteredReader(Program):
    """Reads all that goes to one place, again and again."""

    name = "sampler"

    def __init__(self, machine: Machine, client: Client, deals: TransactionLedger) -> None:
        super().__init__(machine, client)
        self._invoices = deals.invoices

    async def run(self) -> None:
        """Until the faults are over."""
        topic, book = await invoices_of(self), self._invoices
        while not self.world.healed.is_set():
            for _ in range(4):
                await self.think()
            place = self.random.choice(PLACES)
            known = {at: value for at, value in book.places.items() if route_of(value) == f"invoice.{place}"}
            try:
                async for message in topic.read(to_end=True, filter=self.random.choice(filters_of(place))):
                    at = message.partition, message.offset
                    book.seen(message.value, at)
                    known.pop(at, None)
                    if route_of(message.value) != f"invoice.{place}":
                        self.world.events.violation(f"{self.who} wants {place}, and reads {message.value[:40]!r}")
            except PlaitError as error:
                self.reached(error)
                continue
            self.world.events.reached("read through a filter")
            if known:
                self.world.events.violation(f"{self.who} wants {place}, and does not read {sorted(known)[:5]}")
