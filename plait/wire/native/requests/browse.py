"""Read-only requests for browsing a queue: PEEK, PENDING and TRACE. Each response is a map (`Described`)."""

from typing import Annotated, Any

from plait.wire.native.declaration import Request, request
from plait.wire.native.fields import I31_MAX, U31, U63, choice, integer
from plait.wire.queue_arguments import AMQP_PRIORITY_MAX

PEEK_MESSAGES_MAX = 1_000
"""Maximum messages in a PEEK response."""
PENDING_RANGES_MAX = 1_000
"""Maximum ranges in a PENDING response."""
CURSOR_PRIORITY_MAX = AMQP_PRIORITY_MAX + 1
"""Maximum priority in a PEEK cursor, which can store a priority as the next higher number."""
HEADER_VALUE_BYTES_MAX = 1_000
"""Maximum size of the header value in a PEEK filter."""
STATES = ("ready", "waiting", "leased", "delayed", "held", "dead-letter")
"""Message states. A "waiting" message is blocked by an earlier one in its message group, a "held" message is
locked by an open transaction, and a "dead-letter" message is being moved to the dead-letter queue.
"""


def _value(value: Any) -> Any:
    if value is not None and (type(value) is not bytes or len(value) > HEADER_VALUE_BYTES_MAX):
        raise ValueError(f"must be null or at most {HEADER_VALUE_BYTES_MAX} bytes")
    return value


_LIMIT = integer(1, I31_MAX)


@request(50, "PEEK", read_only=True)
class Peek(Request):
    """Read a page of messages. Returns `messages` and the cursor `after`, which is [priority, offset] or null."""

    name: str
    partition: Annotated[int, U31]
    subscription: str
    """The shared subscription's name if `name` is a topic, or empty for a queue."""
    order: Annotated[str, choice("offset", "delivery")]
    """Either "offset" for all messages, or "delivery" for ready messages in delivery order."""
    priority: Annotated[int, integer(0, CURSOR_PRIORITY_MAX)]
    """The priority at which to resume when `order` is "delivery". Use 9 for the first page."""
    offset: Annotated[int, U63]
    limit: Annotated[int, _LIMIT]
    state: Annotated[str, choice("", *STATES)]
    """Filter by one of STATES, unless empty."""
    header: str
    """Filter by header name, unless empty."""
    value: Annotated[bytes | None, _value]
    """Filter by the header's value, unless null."""
    since_ms: Annotated[int, U63]
    until_ms: Annotated[int, U63]
    """Filter by Unix timestamp, from `since_ms` inclusive to `until_ms` exclusive."""


@request(51, "PENDING", read_only=True)
class Pending(Request):
    """List a page of delivered but unacknowledged messages. Returns `ranges` and the next-page cursor `after`."""

    name: str
    partition: Annotated[int, U31]
    subscription: str
    """The shared subscription's name if `name` is a topic, or empty for a queue."""
    offset: Annotated[int, U63]
    limit: Annotated[int, _LIMIT]
    consumer: str
    """Filter by consumer, unless empty."""
    idle_ms: Annotated[int, U63]
    """Minimum time since a message was leased."""


@request(52, "TRACE", read_only=True)
class Trace(Request):
    """Get a message's state and history: `state`, `published_ms`, `events`, `known_since_ms`, `acks_since_ms`."""

    name: str
    partition: Annotated[int, U31]
    subscription: str
    """The shared subscription's name if `name` is a topic, or empty for a queue."""
    offset: Annotated[int, U63]
