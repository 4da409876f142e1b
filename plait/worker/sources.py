"""The queues and shared subscriptions that a worker consumes, and their dead-letter queues."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

from plait.client.browse import Browsable
from plait.client.client import Client
from plait.client.consumer import Consumer
from plait.client.messages import Leased
from plait.client.reader import Position
from plait.wire import dead_letters
from plait.wire.delivery import ONCE, read_delivery
from plait.wire.errors import AlreadyExists, BadRequest, WrongKind
from plait.wire.filters import Filter

DEAD_LETTER_SUFFIX = ".dead"
MAX_DELIVERIES = 1_000
"""The `max_deliveries` given to a source that has none, and so the highest `max_attempts`.

The broker isolates poison messages only if there is a limit. The worker applies `max_attempts` itself, so that it
can record the exception and so that a new release can change the number.
"""


class Declared(NamedTuple):
    """A source that exists on the broker."""

    browsable: Browsable
    settings: Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class QueueSource:
    name: str
    dead_letter: str
    settings: Mapping[str, Any]

    def __str__(self) -> str:
        return f"queue {self.name}"

    async def declare(self, client: Client) -> Declared:
        """Create the queue if needed, and add the dead-letter settings that it lacks."""
        queue = await client.queue(self.name, **self.settings)
        await _create_if_missing(client, queue.settings.get("dead_letter") or self.dead_letter)
        defaults = {"dead_letter": self.dead_letter, "max_deliveries": MAX_DELIVERIES}
        if missing := {name: value for name, value in defaults.items() if not queue.settings.get(name)}:
            await queue.change(**missing)
        return Declared(queue, queue.settings)

    async def consume(self, client: Client, prefetch: int) -> Consumer:
        queue = await client.queue(self.name, create=False)
        return queue.consume(prefetch=prefetch)

    async def reject(self, client: Client, message: Leased, error: str) -> None:
        await self.declare(client)  # the queue may have been recreated without a dead-letter queue
        await message.reject(error=error)


@dataclass(frozen=True, slots=True)
class SubscriptionSource:
    topic: str
    name: str
    dead_letter: str
    from_: Position
    filter: Filter | None

    def __str__(self) -> str:
        return f"subscription {self.name} of {self.topic}"

    async def declare(self, client: Client) -> Declared:
        """Create the topic and the subscription if needed. The settings of a subscription cannot change."""
        topic = await client.topic(self.topic)
        options: dict[str, Any] = {"from_": self.from_, "filter": self.filter}
        existing = [each for each in await topic.subscriptions() if each["kind"] == "shared"]
        if not any(each["subscription"] == self.name for each in existing):
            await _create_if_missing(client, self.dead_letter)
            with suppress(AlreadyExists):  # another client was faster
                await topic.create_subscription(
                    self.name, dead_letter=self.dead_letter, max_deliveries=MAX_DELIVERIES, **options
                )
        settings = (await topic.create_subscription(self.name, **options))["settings"]
        await _create_if_missing(client, settings.get("dead_letter") or self.dead_letter)
        return Declared(topic.shared_subscription(self.name), settings)

    async def consume(self, client: Client, prefetch: int) -> Consumer:
        topic = await client.topic(self.topic, create=False)
        return topic.subscribe(self.name, shared=True, prefetch=prefetch)

    async def reject(self, client: Client, message: Leased, error: str) -> None:
        """Dead-letter a message. Without a dead-letter queue the broker would discard it, so copy it instead."""
        if (await self.declare(client)).settings.get("dead_letter"):
            await message.reject(error=error)
            return
        prefix = f"{client._connection.namespace}." if client._connection.namespace else ""
        now_ms = client._connection.environment.wall_ms()
        death = dead_letters.Death("rejected", prefix + self.topic, message.offset, message.deliveries, now_ms)
        headers = dead_letters.died([each for each in message.header_items if _is_kept(each)], death)
        headers.append((dead_letters.SUBSCRIPTION, (prefix + self.name).encode()))
        headers.append((dead_letters.ERROR, error.encode()))
        target = await client.queue(self.dead_letter)
        value = message.value if message.has_value else None
        await target.publish(value, key=message.key, headers=headers, timestamp_ms=message.timestamp_ms)
        await message.ack()


Source = QueueSource | SubscriptionSource


async def _create_if_missing(client: Client, name: str) -> None:
    with suppress(WrongKind):  # a topic can receive dead letters too
        await client.queue(name)


def _is_kept(header: tuple[str, bytes | None]) -> bool:
    """Return whether a dead letter keeps the header. Unlike topics, queues refuse invalid delivery options."""
    try:
        read_delivery([header])
    except BadRequest:
        return False
    return header[0] not in ONCE
