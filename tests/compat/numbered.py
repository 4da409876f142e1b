"""Numbered messages that go in turn to each partition of a tiered topic, a plain topic and a queue.

Each is confirmed before the next is sent. A checkpoint therefore holds the first N, whenever it was taken.
"""

from __future__ import annotations

from plait.blocking import Client
from tests.compat.processes import Broker
from tests.compat.scenario import client_of

TIERED = "tiered"
PLAIN = "plain"
QUEUE = "orders"
TIERED_PARTITIONS = 4
DESTINATIONS = [*((TIERED, partition) for partition in range(TIERED_PARTITIONS)), (PLAIN, 0), (QUEUE, 0)]
ROUND = 2 * len(DESTINATIONS)
"""The number of messages that `publish_round` adds."""

Contents = dict[tuple[int, int], bytes]
"""The values of a queue or topic, by partition and offset."""


def create(broker: Broker) -> None:
    with client_of(broker.address) as client:
        client.topic(TIERED, partitions=TIERED_PARTITIONS, local_retention_ms=1)
        client.topic(PLAIN)
        client.queue(QUEUE)


def publish_round(broker: Broker, count: int) -> int:
    """Add to the `count` messages that the broker has, and return the new count."""
    with client_of(broker.address) as client:
        for number in range(count, count + ROUND):
            name, partition = DESTINATIONS[number % len(DESTINATIONS)]
            open_destination = client.queue if name == QUEUE else client.topic
            open_destination(name, create=False).publish(b"%d" % number, partition=partition)
    return count + ROUND


def checked_count(broker: Broker) -> int:
    """Check that the broker has exactly the first N messages, each at its offset, and return N."""
    with client_of(broker.address) as client:
        found = {name: stored(client, name) for name in (TIERED, PLAIN, QUEUE)}
    count = sum(len(contents) for contents in found.values())
    for name, contents in found.items():
        assert contents == expected(name, count), f"of {count} messages, {name} has {contents}"
    return count


def expected(name: str, count: int) -> Contents:
    """Return the share of a queue or topic in the first `count` messages."""
    contents = {}
    for number in range(count):
        offset, turn = divmod(number, len(DESTINATIONS))
        destination, partition = DESTINATIONS[turn]
        if destination == name:
            contents[partition, offset] = b"%d" % number
    return contents


def stored(client: Client, name: str) -> Contents:
    if client.describe(name).kind == "queue":
        messages = list(client.queue(name, create=False).peek(limit=100))
    else:
        messages = list(client.topic(name, create=False).read(to_end=True))
    contents = {(message.partition, message.offset): message.value for message in messages}
    assert len(contents) == len(messages), f"{name} repeats an offset"
    return contents
