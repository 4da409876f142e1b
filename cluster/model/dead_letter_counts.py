"""The headers that count a message's dead-letter events by queue and reason, like RabbitMQ's `x-death`.

A dead-letter exchange adds them. They are JSON, and untrusted, because a producer can set any header.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile

import msgspec
from msgspec.structs import replace

from plait.wire.headers.dead_letters import PREFIX, Headers, read_deaths

COUNTS = PREFIX + "counts"
COUNTS_BYTES_MAX = 16_384
"""Maximum size of the COUNTS header. The least recent entries are dropped to fit."""
ROUTING_KEYS_MAX = 16
"""Maximum routing keys kept per entry."""
NUMBER_MAX = 1 << 53
AMQP_REASONS = {"overflow": "maxlen", "max-deliveries": "delivery_limit"}
"""The reasons that RabbitMQ names differently."""


class DeathCount(msgspec.Struct, frozen=True, omit_defaults=True):
    """How often one queue dead-lettered a message for one reason. The other fields describe the first time."""

    queue: str
    reason: str
    count: int
    time_ms: int
    exchange: str = ""
    routing_keys: tuple[str, ...] = ()
    ttl_ms: int | None = None
    """The message's own TTL, which dead-lettering removed."""
    first: bool = False
    """Whether this was the message's first dead-letter event."""
    name: str = ""
    """The queue's name within its namespace, if that is known and differs from `queue`."""


_decode = msgspec.json.Decoder(list[DeathCount]).decode


def first_and_last_deaths(counts: list[DeathCount]) -> dict[str, str]:
    """Return RabbitMQ's `x-first-death-*` and `x-last-death-*` headers for a non-empty list of counts."""
    headers = {}
    for which, death in (
        ("first", next((each for each in counts if each.first), counts[-1])),
        ("last", counts[0]),
    ):
        headers[f"x-{which}-death-exchange"] = death.exchange
        headers[f"x-{which}-death-queue"] = death.name or death.queue
        headers[f"x-{which}-death-reason"] = AMQP_REASONS.get(death.reason, death.reason)
    return headers


def read_counts(headers: Headers) -> list[DeathCount]:
    """Return a message's counts, most recent first. Without a valid COUNTS header, count its listed events."""
    for name, value in headers:
        if name == COUNTS and value and len(value) <= COUNTS_BYTES_MAX:
            try:
                counts = _decode(value)
            except (ValueError, RecursionError):
                break
            return [each for each in counts if 0 < each.count < NUMBER_MAX and 0 <= each.time_ms < NUMBER_MAX]
    counts = []
    for death in reversed(read_deaths(headers)):
        counts = counted(counts, DeathCount(death.queue, death.reason, 1, min(death.time_ms, NUMBER_MAX)))
    return counts


def counted(counts: Sequence[DeathCount], event: DeathCount) -> list[DeathCount]:
    """Return the counts with one more event, whose entry moves to the front."""
    for index, each in enumerate(counts):
        if each.queue == event.queue and each.reason == event.reason:
            return [replace(each, count=each.count + 1), *counts[:index], *counts[index + 1 :]]
    return [replace(event, routing_keys=event.routing_keys[:ROUTING_KEYS_MAX], first=not counts), *counts]


def counts_header(counts: Sequence[DeathCount]) -> tuple[str, bytes]:
    """Encode counts within COUNTS_BYTES_MAX. The first event's entry is dropped last."""
    kept = list(counts)
    while len(encoded := msgspec.json.encode(kept)) > COUNTS_BYTES_MAX:
        del kept[-2 if len(kept) > 2 and kept[-1].first else -1]
    return COUNTS, encoded


def cycle_queues(counts: Sequence[DeathCount]) -> set[str]:
    """Return the queues that a message has left since it was last rejected. Returning to one closes a cycle."""
    return {each.queue for each in takewhile(lambda each: each.reason != "rejected", counts)}
