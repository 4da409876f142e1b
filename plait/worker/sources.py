"""The queues and shared subscriptions that a worker consumes, and their dead-letter queues."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, NamedTuple

from plait.client.client import Client
from plait.client.queues.browse import Browsable
from plait.client.queues.consumer import Consumer
from plait.client.topics.reader import Position
from plait.wire.errors import PermissionDenied, WrongKind
from plait.wire.filters import Filter
from plait.wire.names import NAME_BYTES_MAX

DEAD_LETTER_SUFFIX = ".dead"
TARGET_MISSING = "dead_letter_missing"
"""A flag in a source's description. A worker that logs in relies on it, because looking up the dead-letter queue
without a permission on it would be logged as a refusal.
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
        """Create the queue if needed, and give it a dead-letter queue if it has no dead-letter target."""
        queue = await client.queue(self.name, **self.settings)
        if queue.settings.get("dead_letter_exchange") is not None:
            return Declared(queue, queue.settings)
        if target := queue.settings.get("dead_letter"):
            if not client.user or (await client._look_up(self.name)).details.get(TARGET_MISSING):
                await _create_if_missing(client, target)
        else:
            await _create_if_missing(client, self.dead_letter)
            with _explain_refusal(self):
                await queue.change(dead_letter=self.dead_letter)
        return Declared(queue, queue.settings)

    async def consume(self, client: Client, prefetch: int) -> Consumer:
        queue = await client.queue(self.name, create=False)
        return queue.consume(prefetch=prefetch)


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
        """Create the topic and the subscription if needed, and give it a dead-letter queue if it has none."""
        topic = await client.topic(self.topic)
        options: dict[str, Any] = {"from_": self.from_, "filter": self.filter}
        settings = (await topic.create_subscription(self.name, **options))["settings"]
        if target := settings.get("dead_letter"):
            if (
                not client.user
                or (await client._look_up(self.topic)).details.get("unavailable")  # a listing would wait
                or any(
                    each["subscription"] == self.name and each.get(TARGET_MISSING)
                    for each in await topic.subscriptions()
                )
            ):
                await _create_if_missing(client, target)
        else:
            await _create_if_missing(client, self.dead_letter)
            with _explain_refusal(self):
                settings = (await topic.change_subscription(self.name, dead_letter=self.dead_letter))["settings"]
        return Declared(topic.shared_subscription(self.name), settings)

    async def consume(self, client: Client, prefetch: int) -> Consumer:
        topic = await client.topic(self.topic, create=False)
        return topic.subscribe(self.name, shared=True, prefetch=prefetch)


Source = QueueSource | SubscriptionSource


@contextmanager
def _explain_refusal(source: Source) -> Iterator[None]:
    try:
        yield
    except PermissionDenied as error:
        raise PermissionDenied(
            f"The {source} has no dead-letter queue for failed messages. Set its `dead_letter`, or let the worker "
            f"set it: {error.message}"
        ) from None


async def _create_if_missing(client: Client, name: str) -> None:
    # A topic can receive dead letters too, and a read-only worker needs no permission on the target.
    with suppress(WrongKind, PermissionDenied):
        await client.queue(name)


def default_dead_letter_name(source: str) -> str:
    """Return "SOURCE.dead". If that is too long for a name, a hash replaces the end of `source`."""
    encoded, room_bytes = source.encode(errors="replace"), NAME_BYTES_MAX - len(DEAD_LETTER_SUFFIX)
    if len(encoded) > room_bytes:
        digest = "-" + sha256(encoded).hexdigest()[:16]
        source = encoded[: room_bytes - len(digest)].decode(errors="ignore") + digest
    return source + DEAD_LETTER_SUFFIX
