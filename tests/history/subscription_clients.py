"""Consumers of a shared subscription. They must receive every message, and none again after its ack."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import ClassVar

import trio

from plait.client.client import Client, Topic
from plait.client.messages.types import Leased
from plait.client.queues.consumer import Consumer
from plait.wire.errors import LeaseLost, PlaitError
from tests.history.ledger import Book
from tests.history.programs import LOOK_S, Machine, Program

AUDIT = "audit"
"""The subscription's name."""
AGAIN_S = 0.2
"""Polling interval while waiting for the run to end."""


class SharedConsumer(Program):
    """One consumer of the shared subscription."""

    name = "auditor"
    subscription: ClassVar[str] = AUDIT

    def __init__(self, machine: Machine, client: Client, book: Book) -> None:
        """`book`: what is known of the subscription."""
        super().__init__(machine, client)
        self._book = book

    async def run(self) -> None:
        """Until everything has arrived."""
        topic, random, world = await self.topic(), self.random, self.world
        while not world.emptied.is_set():
            prefetch = random.choice((1, 3, 20))
            try:
                async with self.consume(topic, prefetch) as consumer:
                    for _ in range(random.choice((5, 50, 1_000))):
                        if world.emptied.is_set():
                            break
                        with trio.move_on_after(LOOK_S):
                            await self.take(await anext(consumer))
            except PlaitError as error:
                self.reached(error)
                await self.think()

    def consume(self, topic: Topic, prefetch: int) -> Consumer:
        """The subscription."""
        return topic.subscribe(self.subscription, shared=True, prefetch=prefetch)

    async def take(self, message: Leased) -> None:
        """It is given a message."""
        book, place = self._book, (message.partition, message.offset)
        book.handed(place, message.deliveries, self.who)
        book.given(self.subscription, message.value)
        try:
            if self.random.random() < 0.1 and not self.world.healed.is_set():
                await message.nack()
                return
            await message.ack()
        except LeaseLost as error:
            self.reached(error)
        else:
            book.done(place, message.deliveries)
            self.world.events.reached("message of a topic acknowledged")


async def see_subscription(
    topic: Topic, subscription: str, book: Book, values: Sequence[bytes], tell: Callable[[str], None]
) -> None:
    """Wait until its consumers were handed all of these, and it has nothing before it; `tell`: what is missing."""
    while True:
        found = [each for each in await topic.subscriptions() if each["subscription"] == subscription]
        missing = [value for value in values if value not in book.delivered.get(subscription, {})]
        if found and not missing and not found[0]["backlog_records"]:
            return
        tell(f"{found}, {len(missing)} missing")
        await trio.sleep(AGAIN_S)
