"""Read-only requests for browsing a queue: PEEK, PENDING and TRACE. Each response is a map (`Described`)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from plait.wire.fields import I31_MAX, NAME, U31, U63, Layout, choice, integer
from plait.wire.queue_arguments import AMQP_PRIORITY_MAX
from plait.wire.requests import Request, request

PEEK = 50
PENDING = 51
TRACE = 52

PEEK_MESSAGES_MAX = 1_000
"""Maximum messages in a PEEK response."""
PENDING_RANGES_MAX = 1_000
"""Maximum ranges in a PENDING response."""
HEADER_VALUE_BYTES_MAX = 1_000
"""Maximum size of the header value in a PEEK filter."""
STATES = ("ready", "waiting", "leased", "delayed", "held", "dead-letter")
"""Message states. A "waiting" message is blocked by an earlier one in its message group, a "held" message is
locked by an open transaction, and a "dead-letter" message is being moved to the dead-letter queue.
"""


@dataclass(slots=True)
class Peek(Request):
    """Read a page of messages. Returns `messages` and the cursor `after`, which is [priority, offset] or null."""

    KIND = PEEK
    name: str
    partition: int
    subscription: str
    """The shared subscription's name if `name` is a topic, or empty for a queue."""
    order: str
    """Either "offset" for all messages, or "delivery" for ready messages in delivery order."""
    priority: int
    """The priority at which to resume when `order` is "delivery". Use 9 for the first page."""
    offset: int
    limit: int
    state: str
    """Filter by one of STATES, unless empty."""
    header: str
    """Filter by header name, unless empty."""
    value: bytes | None
    """Filter by the header's value, unless null."""
    since_ms: int
    until_ms: int
    """Filter by Unix timestamp, from `since_ms` inclusive to `until_ms` exclusive."""


@dataclass(slots=True)
class Pending(Request):
    """List a page of delivered but unacknowledged messages. Returns `ranges` and the next-page cursor `after`."""

    KIND = PENDING
    name: str
    partition: int
    subscription: str
    """The shared subscription's name if `name` is a topic, or empty for a queue."""
    offset: int
    limit: int
    consumer: str
    """Filter by consumer, unless empty."""
    idle_ms: int
    """Minimum time since a message was leased."""


@dataclass(slots=True)
class Trace(Request):
    """Get a message's state and history: `state`, `published_ms`, `events`, `known_since_ms`, `acks_since_ms`."""

    KIND = TRACE
    name: str
    partition: int
    subscription: str
    """The shared subscription's name if `name` is a topic, or empty for a queue."""
    offset: int


def _value(value: Any) -> Any:
    if value is not None and (type(value) is not bytes or len(value) > HEADER_VALUE_BYTES_MAX):
        raise ValueError(f"must be null or at most {HEADER_VALUE_BYTES_MAX} bytes")
    return value


_WHERE = (NAME, U31, NAME)
_LIMIT = integer(1, I31_MAX)

LAYOUTS: tuple[Layout[Any], ...] = (
    request(
        "PEEK",
        Peek,
        *(*_WHERE, choice("offset", "delivery"), integer(0, AMQP_PRIORITY_MAX + 1), U63, _LIMIT),
        *(choice("", *STATES), NAME, _value, U63, U63),
    ),
    request("PENDING", Pending, *_WHERE, U63, _LIMIT, NAME, U63),
    request("TRACE", Trace, *_WHERE, U63),
)
