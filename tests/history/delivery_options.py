"""Clients and a checker for messages with delivery options.

Each message must end up acknowledged, dead-lettered once, expired, purged or deduplicated.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import trio

from plait.client.client import Client, Queue
from plait.client.messages.types import Leased, Received
from plait.client.queues.consumer import Consumer
from plait.wire.errors import LeaseLost, PlaitError
from plait.wire.headers.delivery import Delivery
from tests.history.ledger import ACKNOWLEDGED, Book
from tests.history.programs import LOOK_S, Mix, Program, as_it_is

NAME = "options"
DELIVERIES_MAX = 4
BAD_EVERY = 5
"""One of so many messages of a client nobody can take."""
DAY_MS = 24 * 3_600_000
GIVEN_UP = ("max-deliveries", "rejected", "expired")


@dataclass(slots=True)
class DeliveryLedger(Book):
    """Ledger of the queue with delivery options."""

    asked: dict[bytes, Delivery] = field(default_factory=dict)
    letters: dict[bytes, str] = field(default_factory=dict)
    """Dead letters, and why they are some."""
    rejected: dict[bytes, None] = field(default_factory=dict)
    expired_dead_letters: bool = False
    expired: Callable[[int, int], None] = lambda offset, stamp_ms: None
    """Told of each that has become a dead letter since it has expired: its offset, and when that was."""
    _letter_places: dict[bytes, tuple[str, int, int]] = field(default_factory=dict)
    """Where each dead letter was that is done with."""
    nacked: dict[tuple[int, int], list[int]] = field(default_factory=dict)
    """The deliveries of each message that ended with a confirmed nack: these always count."""
    _letter_deliveries: dict[tuple[int, int], int] = field(default_factory=dict)
    """By its place in this queue, how often each had been delivered: these may wait in clients still."""

    @property
    def dead_name(self) -> str:
        """The queue that takes what is given up."""
        return f"{self.name}-dead"

    @property
    def revived_name(self) -> str:
        """The target queue of redrives."""
        return f"{self.name}-revived"

    def settings(self, lease_ms: int) -> dict[str, Any]:
        """Of the queue."""
        return {
            "lease_ms": lease_ms,
            "max_deliveries": DELIVERIES_MAX,
            "dead_letter": self.dead_name,
            "expired": "dead-letter" if self.expired_dead_letters else "drop",
            "dedup_window_ms": DAY_MS,
        }

    def dead(self, message: Received, queue: str) -> None:
        """Record the delivery of a dead letter. It must appear once, in one queue only."""
        value, why = message.value, message.headers["plait.dead-letter.reason"].decode()
        asked = self.asked.get(value)
        if asked is None:
            self._tell(f"{value[:40]!r} is a dead letter, and nobody published it")
            return
        place = queue, message.partition, message.offset
        first = self._letter_places.get(value, place)
        if first != place:
            self._tell(f"{value[:40]!r} is a dead letter at {first} and at {place}")
        self.letters[value] = why
        if why == "rejected" and value not in self.rejected:
            self._tell(f"{value[:40]!r} was given up as rejected, and nobody rejected it")
        if why == "expired":
            self.expired(_number(message, "offset"), _number(message, "time"))
            if asked.ttl_ms is None:
                self._tell(f"{value[:40]!r} was given up as expired, and never expires")
        deliveries = _number(message, "deliveries")
        self._letter_deliveries[0, _number(message, "offset")] = deliveries  # the queue has one partition
        if why == "max-deliveries" and deliveries < DELIVERIES_MAX:
            self._tell(f"{value[:40]!r} was given up after {deliveries} deliveries")
        if message.delivery != Delivery(priority=asked.priority, group=asked.group):
            self._tell(f"{value[:40]!r} asks for {message.delivery} as a dead letter")

    def dead_done(self, message: Received, queue: str) -> None:
        """It was told that the dead letter is done with."""
        self._letter_places[message.value] = queue, message.partition, message.offset

    def handed(self, place: tuple[int, int], deliveries: int, consumer: str) -> None:
        """See Book."""
        super(DeliveryLedger, self).handed(place, deliveries, consumer)
        if sum(each < deliveries for each in self.nacked.get(place, ())) >= DELIVERIES_MAX:
            self._tell(f"{place} is handed out for the {deliveries}th time")
        if deliveries > self._letter_deliveries.get(place, deliveries):
            self._tell(f"{place} is a dead letter, and is handed out behind that")

    def unexplained(self) -> list[bytes]:
        """What was acknowledged as stored, and nothing is known of its end."""
        known = {value for value in self.values if self._has_ended(value)}
        ids = {self.asked[value].dedup for value in known} - {""}
        return [
            value
            for value, one in self.values.items()
            if one.fate == ACKNOWLEDGED and value not in known and self.asked[value].dedup not in ids
        ]

    async def see(self, client: Client, tell: Callable[[str], None]) -> None:
        """Wait until the queue is empty and it is known what became of everything; `tell`: what is missing."""
        queue = await client.queue(self.name, create=False)
        names = {self.dead_name} | {each.name for each in await client.list("queue")} & {self.revived_name}
        dead = [await client.queue(name) for name in sorted(names)]
        wait_s = LOOK_S
        while True:
            for each in dead:
                async with each.consume() as consumer:
                    await self._read_dead(consumer, each.name, wait_s)
            await self.look(queue)
            backlog, unexplained = await queue.backlog(), self.unexplained()
            letters = [(await each.backlog()).records for each in dead]
            if not backlog.records and not unexplained and not any(letters):
                return
            wait_s += LOOK_S * any(letters)  # on a busy machine, a delivery can take longer
            waiting = f"{backlog}, {sum(letters)} unread dead letters"
            tell(f"{waiting}, {len(unexplained)} messages unaccounted for, such as {unexplained[:2]}")

    async def _read_dead(self, consumer: Consumer, queue: str, wait_s: float) -> None:
        """All that there is."""
        message: Leased | None
        while True:
            message = None
            with trio.move_on_after(wait_s):
                message = await anext(consumer)
            if message is None:
                return
            self.dead(message, queue)
            await message.ack()
            self.dead_done(message, queue)

    async def look(self, queue: Queue) -> None:
        """Look into the queue: what was known to be done before that is not there.

        A dead letter is shown as one until the queue has heard that it has arrived.
        """
        done, letters = dict(self._done), dict(self.letters)
        for message in await queue.peek():
            place = message.partition, message.offset
            self.seen(message.value, place)
            if place in done:
                self._tell(f"{place} was done, and is shown as {message.state}")
            if message.value in letters and message.state != "dead-letter":
                self._tell(f"{place} is a dead letter, and is shown as {message.state}")

    def _has_ended(self, value: bytes) -> bool:
        """By itself, and not since another one had its id."""
        place = self.values[value].place
        if value in self.letters or (place is not None and (self._is_over(place) or self._tried.get(place))):
            return True
        return self.asked[value].ttl_ms is not None and not self.expired_dead_letters

    def _tell(self, what: str) -> None:
        self.broken(f"{self.name}: {what}")


class OptionsPublisher(Program):
    """Publishes messages with delivery options."""

    name = "options-publisher"
    publishes = True

    async def run(self) -> None:
        """Until the faults are over."""
        queue, book = await options_queue(self, self.client), self.world.delivery_options
        assert book is not None, "this workload needs a ledger"
        while not self.world.healed.is_set():
            await self.think()
            await self.publish(queue, book)

    async def publish(self, queue: Queue, book: DeliveryLedger) -> None:
        """One, and wait for the answer."""
        value = self.begin(book)
        try:
            await queue.publish(value, headers=book.asked[value].headers())
        except PlaitError as error:
            self.reached(error)
            if not error.unknown:
                book.refused(value)
            return
        book.stored(value)

    def begin(self, book: DeliveryLedger) -> bytes:
        """A new value; the book knows what it asks for."""
        value = self.new_value()
        book.asked[value] = self._delivery()
        book.begin(value, self.who, self._number)
        return value

    def _delivery(self) -> Delivery:
        random = self.random
        return Delivery(
            delay_ms=random.choice((None, None, random.randrange(1_500))),
            ttl_ms=random.choice((None, None, random.randrange(3_000))),
            priority=random.choice((0, 0, 5, 9)),
            group=random.choice(("", "", "g", "h")),
            dedup=random.choice(("", f"{self.who} {self._number // 2}")),
        )


class BatchOptionsPublisher(OptionsPublisher):
    """Publishes batches with different delivery options for each message."""

    async def publish(self, queue: Queue, book: DeliveryLedger) -> None:
        """Several, and wait for the answer."""
        values = [self.begin(book) for _ in range(self.random.randrange(2, 6))]
        try:
            async with queue.producer() as producer:
                for value in values:
                    await producer.send(value, headers=book.asked[value].headers())
        except PlaitError as error:
            self.reached(error)
            return
        for value in values:
            book.stored(value)
        self.world.events.reached("batch with delivery options stored")
        await self.think()


class OptionsConsumer(Program):
    """Consumes the queue with delivery options."""

    name = "taker"

    async def run(self) -> None:
        """Until everything has arrived."""
        queue = await options_queue(self, self.client)
        while not self.world.emptied.is_set():
            try:
                async with queue.consume(prefetch=self.random.choice((1, 3, 20))) as consumer:
                    for _ in range(self.random.choice((5, 50))):
                        if self.world.emptied.is_set():
                            break
                        with trio.move_on_after(LOOK_S):
                            await self._take(await anext(consumer))
            except PlaitError as error:
                self.reached(error)
                await self.think()

    async def _take(self, message: Leased) -> None:
        book, place = self.world.delivery_options, (message.partition, message.offset)
        assert book is not None, "this workload needs a ledger"
        book.seen(message.value, place)
        book.handed(place, message.deliveries, self.who)
        draw = 1.0 if self.world.healed.is_set() else self.random.random()
        try:
            if _is_bad(message.value):
                await message.nack()
                book.nacked.setdefault(place, []).append(message.deliveries)
                self.world.events.reached("bad message returned")
            elif draw < 0.1:
                await message.nack(self.random.choice((0, 0.4)))
                book.nacked.setdefault(place, []).append(message.deliveries)
            elif draw < 0.2:
                book.rejected[message.value] = None
                await message.reject()
                self.world.events.reached("message rejected")
            elif draw < 0.25:
                await trio.sleep(self.world.plan.shape.lease_ms / 1_000)
            else:
                await self._acknowledge(message)
        except PlaitError as error:
            self.reached(error)

    async def _acknowledge(self, message: Leased) -> None:
        book, place = self.world.delivery_options, (message.partition, message.offset)
        assert book is not None, "this workload needs a ledger"
        book.acknowledging(place)
        try:
            await message.ack()
        except PlaitError as error:
            if isinstance(error, LeaseLost) or not error.unknown:
                book.not_done(place)
            raise
        book.done(place, message.deliveries)


DELIVERY_PROGRAMS: Mix = (
    (OptionsConsumer, OptionsPublisher),
    (OptionsConsumer, OptionsPublisher),
    (OptionsConsumer,),
)


def _number(message: Received, name: str) -> int:
    return int(message.headers[f"plait.dead-letter.{name}"])


def _is_bad(value: bytes) -> bool:
    """Whether this is a poison message, which every consumer fails to process."""
    return int(value.split(b" ")[0].rsplit(b"/", 1)[1]) % BAD_EVERY == 0


async def options_queue(program: Program, client: Client) -> Queue:
    """The queue, and that for its dead letters, made if they are not there."""
    book = program.world.delivery_options
    assert book is not None, "this workload needs a ledger"
    settings = book.settings(program.world.plan.shape.lease_ms)
    await program.insist(lambda: as_it_is(client.queue, book.dead_name, {}))
    found = await program.insist(lambda: as_it_is(client.queue, book.name, settings))
    assert isinstance(found, Queue)
    return found
