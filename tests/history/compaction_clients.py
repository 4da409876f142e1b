"""Clients of a compacted topic of prices.

Writers publish updates and tombstones. Readers must see the latest value of each key, and no deleted key.
"""

from __future__ import annotations

from contextlib import AsyncExitStack
from random import Random

import trio

from plait.client.client import Client, Topic
from plait.client.messages.types import Message
from plait.wire.errors import PlaitError
from tests.history.compaction_ledger import PRICES, Prices, Shown
from tests.history.programs import LOOK_S, Machine, Program, as_it_is

KEYS = 12
"""Things that have a price."""
TOMBSTONES_MS = (500, 1_500, 24 * 3_600_000)
"""How long the topic keeps tombstones: one of these."""
COMMITTED, GIVEN_UP, LEFT = 0.2, 0.25, 0.3
"""Below which number, of those from 0 to 1, prices come in a transaction that ends so; others in none."""
PAUSES = 3
"""So many times longer than others merchants think, and shoppers twice as long as they."""


class PricePublisher(Program):
    """Publishes some prices at once, sometimes in a transaction."""

    name = "merchant"
    publishes = True

    def __init__(self, machine: Machine, client: Client, prices: Prices) -> None:
        super().__init__(machine, client)
        self._prices = prices

    async def run(self) -> None:
        """Until the faults are over."""
        topic = await priced(self, self._prices)
        while not self.world.healed.is_set():
            for _ in range(PAUSES):
                await self.think()
            messages = [self._message() for _ in range(self.random.choice((1, 3, 8)))]
            values = [bytes(message.value) for message in messages if message.value is not None]
            draw, kept = self.random.random(), True
            try:
                if draw < LEFT:
                    kept = await self._in_transaction(topic, messages, draw)
                else:
                    await topic.publish_many(messages)
            except PlaitError as error:
                self.reached(error)
                if draw >= LEFT:  # it can still be stored after a later transaction, which is another producer's
                    for value in values:
                        self._prices.values[value].stream += " after an error"
                if draw >= LEFT or error.unknown:  # some may be stored, or all
                    continue
                kept = False
            for value in values:
                (self._prices.stored if kept else self._prices.refused)(value)

    def _message(self) -> Message:
        key = b"thing %d" % self.random.randrange(KEYS)
        if self.random.random() < 0.25:
            return Message(None, key=key)
        value = self.new_value()
        self._prices.begin(value, self.who, self._number)
        return Message(value, key=key)

    async def _in_transaction(self, topic: Topic, messages: list[Message], draw: float) -> bool:
        async with AsyncExitStack() as stack:
            transaction = self.client.transaction(f"merchant-{self.machine.number}", timeout_s=2)
            await stack.enter_async_context(transaction)
            for message in messages:
                await transaction.publish(topic, message.value, key=message.key)
            if COMMITTED <= draw < GIVEN_UP:
                await transaction.abort()
            elif draw >= GIVEN_UP:
                await transaction._prepare()
                stack.pop_all()  # the next one of its name ends it, and may come to other partitions
                self.world.events.reached("prices left behind")
        return draw < COMMITTED


class PriceReader(Program):
    """Reads all prices, again and again."""

    name = "shopper"

    def __init__(self, machine: Machine, client: Client, prices: Prices) -> None:
        super().__init__(machine, client)
        self._prices = prices

    async def run(self) -> None:
        """Until the faults are over."""
        topic = await priced(self, self._prices)
        while not self.world.healed.is_set():
            for _ in range(2 * PAUSES):
                await self.think()
            began = self._prices.begin_read()
            try:
                self._prices.finish_read(began, await read_all(topic))
            except PlaitError as error:
                self.reached(error)
                continue
            self.world.events.reached("prices read")


async def priced(program: Program, prices: Prices) -> Topic:
    """The topic, made if there is none."""
    shape = program.world.plan.shape
    lag_ms = Random(f"{program.world.plan.seed} lag").choice((0, 0, 400))
    settings = {
        "partitions": shape.partitions,
        "replicas": shape.replicas,
        "cleanup": "compact",
        "tombstone_ms": prices.tombstone_ms,
        "compact_lag_ms": lag_ms,
    }
    found = await program.insist(lambda: as_it_is(program.client.topic, PRICES, settings))
    assert isinstance(found, Topic)
    return found


async def read_all(topic: Topic) -> dict[int, list[Shown]]:
    """What there is, by partition."""
    content: dict[int, list[Shown]] = {partition: [] for partition in range(topic.partitions)}
    async for message in topic.read(to_end=True):
        value = message.value if message.has_value else None
        content[message.partition].append((message.offset, message.key, value))
    return content


def merchants_of(machine: Machine, client: Client, prices: Prices | None) -> list[Program]:
    """What runs on a machine besides, where there is such a topic."""
    if prices is None or machine.number > 2:
        return []
    kinds = (PricePublisher,) if machine.number == 1 else (PricePublisher, PriceReader)
    return [kind(machine, client, prices) for kind in kinds]


async def see_prices(client: Client, prices: Prices) -> None:
    """Nothing more is published: judge what is there when all transactions have ended."""
    while await client.transactions():  # noqa: ASYNC110 - it is the brokers who know
        await trio.sleep(LOOK_S)
    began = prices.begin_read(at_rest=True)
    prices.finish_read(began, await read_all(await client.topic(PRICES)), stale_ms=0)
    prices.finish_log()
