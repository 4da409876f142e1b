"""Delivery options and their message headers: delay, TTL, priority, message group and deduplication.

    Delivery(delay_ms=60_000, priority=9) <──> [("plait.delay", b"60000"), ("plait.priority", b"9")]

Numbers are decimal and names are UTF-8, so producers using any protocol can set them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from plait.wire import Buffer
from plait.wire.errors import BadRequest
from plait.wire.headers.jobs import UNIQUE

PREFIX = b"plait."
"""Prefix of all header names that the broker interprets."""
DELIVER_AT = "plait.deliver-at"
DELAY = "plait.delay"
EXPIRES_AT = "plait.expires-at"
TTL = "plait.ttl"
PRIORITY = "plait.priority"
GROUP = "plait.group"
DEDUP = "plait.dedup"
CORRELATION_ID = "plait.correlation-id"
"""Request-reply header that matches a reply to its request."""
REPLY_TO = "plait.reply-to"
"""Request-reply header naming the reply queue."""
ONCE = frozenset((DELIVER_AT, DELAY, EXPIRES_AT, TTL, DEDUP, UNIQUE))
"""Headers that apply only in the queue a message was published to, and not after it is moved."""

PRIORITY_MAX = 9
"""The highest message priority. The lowest and default priority is 0."""
NAME_BYTES_MAX = 128
"""Maximum size of a message group name or deduplication id."""
TIME_MS_MAX = 1 << 53
"""Maximum timestamp or duration in a delivery option (285,000 years)."""


class Delivery(NamedTuple):
    """A message's delivery options. Timestamps are Unix milliseconds, and durations are milliseconds."""

    deliver_at_ms: int = 0
    """The earliest delivery time, or 0 for none."""
    delay_ms: int | None = None
    """Delivery delay, counted from when the message is stored. None uses the queue's setting."""
    expires_at_ms: int = 0
    """The expiry time, or 0 for none."""
    ttl_ms: int | None = None
    """Message TTL, counted from when the message becomes available. None uses the queue's setting."""
    priority: int = 0
    """From 0 to PRIORITY_MAX. Higher priorities are delivered first."""
    group: str = ""
    """The message group, or empty for none. A group's messages are leased one at a time, in publish order."""
    dedup: str = ""
    """The deduplication id. A duplicate within the queue's window is stored but never delivered."""

    def headers(self) -> list[tuple[str, bytes]]:
        """Encode the options as message headers. Raises BadRequest for an invalid value."""
        pairs = zip(self, _DEFAULTS, strict=True)
        headers = [(name, str(value).encode()) for value, (name, default) in pairs if value != default]
        read_delivery(headers)
        return headers

    def queue_only(self) -> list[str]:
        """Return the headers of the options that a topic refuses. A delay or priority of 0 asks for nothing."""
        is_set = {
            DELAY: self.delay_ms,
            DELIVER_AT: self.deliver_at_ms,
            TTL: self.ttl_ms is not None,
            EXPIRES_AT: self.expires_at_ms,
            PRIORITY: self.priority,
            GROUP: self.group,
        }
        return [header for header, value in is_set.items() if value]


def read_delivery(headers: Iterable[tuple[str, Buffer | None]]) -> Delivery | None:
    """Parse delivery options from headers, or return None if there are none.

    The first occurrence of a repeated header wins. Raises BadRequest for an invalid value.
    """
    values: dict[str, Any] = {}
    for name, value in headers:
        read = _PARSERS.get(name)
        if read is not None and name not in values:
            values[name] = read(name, bytes(value or b""))
    return Delivery(*(values.get(name, default) for name, default in _DEFAULTS)) if values else None


def _number(maximum: int) -> Callable[[str, bytes], int]:
    def read(name: str, value: bytes) -> int:
        if not value.isdigit() or len(value) > len(str(maximum)) or int(value) > maximum:
            shown = value[:NAME_BYTES_MAX]
            raise BadRequest(f"header {name} is {shown!r}, not a number from 0 to {maximum:,}; nothing was stored")
        return int(value)

    return read


def _name(name: str, value: bytes) -> str:
    try:
        text = value.decode()
    except UnicodeDecodeError:
        text = ""
    if not text or len(value) > NAME_BYTES_MAX:
        raise BadRequest(f"header {name} must be 1 to {NAME_BYTES_MAX} bytes of UTF-8; nothing was stored")
    return text


_time = _number(TIME_MS_MAX)
_PARSERS: dict[str, Callable[[str, bytes], Any]] = {
    DELIVER_AT: _time,
    DELAY: _time,
    EXPIRES_AT: _time,
    TTL: _time,
    PRIORITY: _number(PRIORITY_MAX),
    GROUP: _name,
    DEDUP: _name,
}
"""The parser for each header, in the order of Delivery's fields."""
_DEFAULTS: list[tuple[str, Any]] = list(zip(_PARSERS, Delivery(), strict=True))
"""Each header's name and the default value of its field."""
