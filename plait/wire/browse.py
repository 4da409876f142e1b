"""Requests that look at a queue and change nothing: peek, pending, trace. Their answers are maps (`Described`)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from plait.wire.delivery import PRIORITY_MAX
from plait.wire.fields import I31_MAX, NAME, U31, U63, Layout, choice, integer
from plait.wire.requests import Request, request

PEEK = 50
PENDING = 51
TRACE = 52

PEEK_MESSAGES_MAX = 1_000
"""Messages in one answer to PEEK."""
PENDING_RANGES_MAX = 1_000
"""Ranges of messages in one answer to PENDING."""
HEADER_VALUE_BYTES_MAX = 1_000
"""Bytes of the header's value that PEEK looks for."""
STATES = ("ready", "waiting", "leased", "delayed", "held", "dead-letter")
"""What a message in a queue can be: to be had now; behind another one of its group; with a consumer; not yet to be
had; part of a transaction that has not ended; on its way to the dead-letter queue."""


@dataclass(slots=True)
class Peek(Request):
    """Asks for a page of messages: `messages` and `after`, the [priority, offset] to go on from, or null."""

    KIND = PEEK
    name: str
    partition: int
    subscription: str
    """"" for a queue."""
    order: str
    """"offset": all; "delivery": those that are ready, in the order in which they are delivered."""
    priority: int
    """Where to begin in the order of delivery, with `offset`; PRIORITY_MAX for the first page."""
    offset: int
    limit: int
    state: str
    """One of STATES; "": any."""
    header: str
    """Only with that header; "": any."""
    value: bytes | None
    """Only with that value of the header; null: any."""
    since_ms: int
    until_ms: int
    """Only with a timestamp from the one on and before the other (ms since 1970)."""


@dataclass(slots=True)
class Pending(Request):
    """Asks for a page of what is leased: `ranges` and `after`, as for PEEK; there, the priority means nothing."""

    KIND = PENDING
    name: str
    partition: int
    subscription: str
    """"" for a queue."""
    offset: int
    limit: int
    consumer: str
    """Only what that one holds; "": all."""
    idle_ms: int
    """Only what was leased so long ago."""


@dataclass(slots=True)
class Trace(Request):
    """Asks where a message is, and what has happened to it: `state`, `published_ms`, `events`, `known_since_ms`
    and `acks_since_ms`."""

    KIND = TRACE
    name: str
    partition: int
    subscription: str
    """"" for a queue."""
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
        *(*_WHERE, choice("offset", "delivery"), integer(0, PRIORITY_MAX), U63, _LIMIT),
        *(choice("", *STATES), NAME, _value, U63, U63),
    ),
    request("PENDING", Pending, *_WHERE, U63, _LIMIT, NAME, U63),
    request("TRACE", Trace, *_WHERE, U63),
)
