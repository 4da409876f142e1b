"""Clients that exercise single active consumer, consumer priority, pausing, and seeks on a shared subscription.

A message published after a confirmed pause must not be delivered until the queue resumes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any

import trio

from plait.client.client import Client, Queue, Topic
from plait.client.messages.types import Leased
from plait.wire.errors import PlaitError
from tests.history.ledger import Book, Place
from tests.history.programs import LOOK_S, Consumer, Machine, Program, as_it_is
from tests.history.subscription_clients import AGAIN_S, AUDIT

SERVED = "served"
"""The queue's name."""
PRIORITIES = (0, 5)
"""Of its consumers."""


@dataclass(slots=True)
class Served(Book):
    """Ledger of the queue that tests dispatch."""

    single: bool = False
    """It has one active consumer."""
    is_leased: Callable[[Place], bool] = lambda place: False
    """Whether the message at that position was ever due for delivery."""
    is_paused: Callable[[], bool] = lambda: True
    """Whether the queue is, as far as that is decided: a former resume may have come late."""

    def settings(self, lease_ms: int) -> dict[str, Any]:
        """Of the queue."""
        return {"lease_ms": lease_ms, "single_active_consumer": self.single}

    def rested(self, place: Place) -> None:
        """It was published behind the answer to a pause, and nobody has asked for more since."""
        if self.is_leased(place) and self.is_paused():
            self.broken(f"{self.name}: {place} is leased, and the queue is paused")


@dataclass(slots=True)
class Sought(Book):
    """Ledger of a shared subscription with seeks, which redeliver messages and reset delivery counts."""

    begins: Callable[[int], int] = lambda partition: 0
    """By partition, where it was set to at last: by whom is not known."""
    has_pauses: bool = False
    """Whether clients also pause and resume it in this run."""

    def handed(self, place: Place, deliveries: int, consumer: str) -> None:
        """See Book."""

    def done(self, place: Place, deliveries: int) -> None:
        """See Book."""


class Worker(Consumer):
    """Consumes the queue; it comes and goes."""

    name = "worker"

    def __init__(self, machine: Machine, client: Client, book: Served) -> None:
        super().__init__(machine, client)
        self._book = book

    @property
    def book(self) -> Book:
        """Of the queue."""
        return self._book

    async def run(self) -> None:
        """Until everything has arrived."""
        random, world = self.random, self.world
        queue = await served(self, self._book)
        while not world.emptied.is_set():
            prefetch, priority = random.choice((1, 3, 20)), random.choice(PRIORITIES)
            try:
                async with queue.consume(prefetch=prefetch, priority=priority) as consumer:
                    for _ in range(random.choice((3, 10))):
                        if world.emptied.is_set():
                            break
                        message: Leased | None = None
                        with trio.move_on_after(LOOK_S):
                            message = await anext(consumer)
                        if message is not None:
                            await self._work(message)
            except PlaitError as error:
                self.reached(error)
                await self.think()

    async def _work(self, message: Leased) -> None:
        """Slowly at times: others come meanwhile, and wait for what it has."""
        lease_s = self.world.plan.shape.lease_ms / 1_000
        if self.random.random() < 0.3 and not self.world.healed.is_set():
            await trio.sleep(self.random.uniform(0, 0.7) * lease_s)
        await self._take(message, lease_s)


class PausingPublisher(Program):
    """Publishes to the queue, and pauses it now and then."""

    name = "foreman"
    publishes = True

    def __init__(self, machine: Machine, client: Client, book: Served) -> None:
        super().__init__(machine, client)
        self._book = book
        self._number = len(book.values)  # the final check may be retried

    async def run(self) -> None:
        """Until the faults are over."""
        queue = await served(self, self._book)
        while not self.world.healed.is_set():
            await self.think()
            try:
                if self.random.random() < 0.3:
                    await self.pause(queue)
                else:
                    await self._publish(queue)
            except PlaitError as error:
                self.reached(error)

    async def pause(self, queue: Queue) -> None:
        """For a moment, in which something is published."""
        try:
            await queue.pause()
            places = [await self._publish(queue) for _ in range(2)]
            await trio.sleep(self.random.choice((0, 0.1)))
            for place in places:
                self._book.rested(place)
            self.world.events.reached("queue paused")
        finally:
            await queue.resume()

    async def _publish(self, queue: Queue) -> Place:
        value = self.new_value()
        self._book.begin(value, self.who, self._number)
        try:
            receipt = await queue.publish(value)
        except PlaitError as error:
            if not error.unknown:
                self._book.refused(value)
            raise
        place = receipt.partition, receipt.offset
        self._book.stored(value, place)
        return place


class Seeker(Program):
    """Sets the shared subscription to other places, and in some runs pauses and resumes it."""

    name = "seeker"
    publishes = True

    async def run(self) -> None:
        """Until the faults are over."""
        topic, floors = await self.topic(), self.world.topic.floors
        while not self.world.healed.is_set():
            await trio.sleep(self.random.expovariate(1))
            partition = self.random.randrange(topic.partitions)
            offset = self.random.randrange(max(0, floors.get(partition, 0)) + 1)
            try:
                await topic.seek_subscription(AUDIT, offset, partition=partition, kind="shared")
                self.world.events.reached("seek of a shared subscription")
                if self.world.sought is not None and self.world.sought.has_pauses:
                    await topic.change_subscription(AUDIT, paused=self.random.random() < 0.5)
            except PlaitError as error:
                self.reached(error)


async def served(program: Program, book: Served) -> Queue:
    """The queue, made if it is not there."""
    settings = book.settings(program.world.plan.shape.lease_ms)
    found = await program.insist(lambda: as_it_is(program.client.queue, book.name, settings))
    assert isinstance(found, Queue)
    return found


async def see_served(machine: Machine, client: Client, book: Served, tell: Callable[[str], None]) -> None:
    """Pause the queue once more, now that nothing fails, and wait until everything has arrived."""
    foreman = PausingPublisher(machine, client, book)
    queue = await served(foreman, book)
    await foreman.pause(queue)
    while True:
        backlog = await queue.backlog()
        if not backlog.records and not backlog.leased and not book.left():
            break
        tell(f"{backlog}, {len(book.left())} left")
        if book.is_paused():  # a disconnected client's pause arrived late
            await queue.resume()
        await trio.sleep(AGAIN_S)
    book.finish_queue()


async def see_sought(
    topic: Topic,
    book: Sought,
    content: Mapping[int, Sequence[tuple[int, bytes]]],
    random: Random,
    tell: Callable[[str], None],
) -> None:
    """Set the subscription back once more: all from there on comes again."""
    while not await _comes_again(topic, book, content, random, tell):
        tell("somebody who is gone has set it to another place")


async def _comes_again(
    topic: Topic,
    book: Sought,
    content: Mapping[int, Sequence[tuple[int, bytes]]],
    random: Random,
    tell: Callable[[str], None],
) -> bool:
    """Return False if an in-flight seek took effect late."""
    missing, places = list[bytes](), dict[int, int]()
    book.delivered.pop(AUDIT, None)
    for partition, records in content.items():
        offset = random.randrange(len(records) + 1)
        answer = await topic.seek_subscription(AUDIT, offset, partition=partition, kind="shared")
        if answer != {partition: offset}:
            book.broken(f"{AUDIT} was set to {offset} of partition {partition}, and is at {answer}")
        places[partition] = offset
        missing += [value for at, value in records if at >= offset]
    while missing := [value for value in missing if value not in book.delivered.get(AUDIT, {})]:
        if any(book.begins(partition) != offset for partition, offset in places.items()):
            return False
        tell(f"{len(missing)} do not come again")
        if book.has_pauses:  # on every turn, because a disconnected client's pause can arrive late
            await topic.change_subscription(AUDIT, paused=False)
        await trio.sleep(AGAIN_S)
    return True


def servants_of(machine: Machine, client: Client, book: Served | None) -> list[Program]:
    """What runs on a machine besides, where there is such a queue."""
    if book is None:
        return []
    others = [PausingPublisher(machine, client, book), Seeker(machine, client)] if machine.number == 1 else []
    return [Worker(machine, client, book), *others]
