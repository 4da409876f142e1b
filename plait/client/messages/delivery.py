"""Per-message delivery options and their encoding as record headers.

For example, `delay_s=60` becomes the header ("plait.delay", b"60000").
"""

from __future__ import annotations

from datetime import datetime, timedelta
from functools import lru_cache
from typing import Any, TypedDict, cast

from plait.client.messages.values import CONTENT_TYPE, encode_text
from plait.client.runtime.durations import Duration, seconds
from plait.client.runtime.instants import unix_ms
from plait.wire.batch.priority import PreparedHeaders
from plait.wire.errors import BadRequest
from plait.wire.headers.delivery import CORRELATION_ID, REPLY_TO, TIME_MS_MAX, Delivery

HEADER_CACHE_MAX = 1_024
"""The number of option combinations whose encoded headers are cached."""


class DeliveryOptions(TypedDict, total=False):
    """Per-message options. A topic refuses a delay, expiry, priority or group with BadRequest."""

    delay_s: Duration
    """Delivery delay in seconds, counted from when the message is stored. 0 overrides the queue's delay."""
    deliver_at: datetime
    """Earliest delivery time. A naive datetime means local time."""
    ttl_s: Duration
    """Message TTL in seconds, counted from when the message becomes available."""
    expires_at: datetime
    """Expiry time, after which the message is not delivered."""
    priority: int
    """Priority from 0 to 9. Higher priorities are delivered first."""
    group: str
    """Message group. A group's messages are delivered one at a time, in publish order."""
    dedup_id: str
    """Deduplication id. Only the first message with this id within `dedup_window_ms` is delivered."""
    correlation_id: str
    """An id that matches a reply to its request. The broker does not interpret it."""
    reply_to: str
    """The queue to send replies to. The broker does not interpret it."""
    content_type: str
    """The value's media type. Defaults to "application/json" for values that the SDK encodes as JSON."""


def cached_headers(options: DeliveryOptions) -> PreparedHeaders:
    """Encode delivery options as record headers, reusing the cached result for equal options."""
    try:
        return _encode_cached(tuple(options), *options.values())
    except TypeError:  # an unknown option or unhashable value; the uncached call gives the clearer error
        return PreparedHeaders(delivery_headers(options))


@lru_cache(maxsize=HEADER_CACHE_MAX, typed=True)
def _encode_cached(names: tuple[str, ...], *values: Any) -> PreparedHeaders:
    return PreparedHeaders(delivery_headers(cast(DeliveryOptions, dict(zip(names, values, strict=True)))))


def delivery_headers(options: DeliveryOptions) -> list[tuple[str, bytes]]:
    """Encode options as headers. Raises TypeError for a wrong name or type, and BadRequest for a bad value."""
    unknown = options.keys() - DeliveryOptions.__annotations__.keys()
    if unknown:
        raise TypeError(f"unknown delivery option {min(unknown)!r}; valid options are {', '.join(_NAMES)}")
    for name, value in options.items():
        types, expected = _TYPES[name]
        if value is not None and (not isinstance(value, types) or isinstance(value, bool)):
            raise TypeError(f"{name} must be {expected}, got {value!r}")
        if isinstance(value, str):
            encode_text(value, name)
    for name in ("group", "dedup_id"):
        if options.get(name) == "":
            raise BadRequest(f"{name} is empty; nothing was stored: pass a value, or None for no {name}.")
    delivery = Delivery(
        deliver_at_ms=_time_ms(options.get("deliver_at")),
        delay_ms=duration_ms("delay_s", options.get("delay_s")),
        expires_at_ms=_time_ms(options.get("expires_at")),
        ttl_ms=duration_ms("ttl_s", options.get("ttl_s")),
        priority=options.get("priority") or 0,
        group=options.get("group") or "",
        dedup=options.get("dedup_id") or "",
    )
    text_headers = (
        (CORRELATION_ID, options.get("correlation_id")),
        (REPLY_TO, options.get("reply_to")),
        (CONTENT_TYPE, options.get("content_type")),
    )
    return [*delivery.headers(), *((name, text.encode()) for name, text in text_headers if text is not None)]


def duration_ms(name: str, duration: Duration | None, max_ms: int = TIME_MS_MAX) -> int | None:
    """Convert a duration to milliseconds. Raises BadRequest if it is out of range."""
    if duration is None:
        return None
    duration_s = seconds(duration)
    if not 0 <= duration_s * 1_000 <= max_ms:  # also rejects NaN
        raise BadRequest(f"{name} must be a number of seconds from 0 to {max_ms // 1_000:,}, got {duration_s}.")
    return round(duration_s * 1_000)


def _time_ms(when: datetime | None) -> int:
    """Convert to Unix milliseconds. 0 means unset, so times before 1970 become 1."""
    return 0 if when is None else max(1, round(unix_ms(when)))


_NAMES = sorted(DeliveryOptions.__annotations__)
_SECONDS = ((int, float, timedelta), "a number of seconds or a timedelta")
_DATETIME = (datetime, "a datetime")
_TEXT = (str, "text")
_TYPES: dict[str, tuple[Any, str]] = {
    **dict.fromkeys(("delay_s", "ttl_s"), _SECONDS),
    **dict.fromkeys(("deliver_at", "expires_at"), _DATETIME),
    **dict.fromkeys(("group", "dedup_id", "correlation_id", "reply_to", "content_type"), _TEXT),
    "priority": (int, "an integer"),
}
"""Each option's accepted types, and their description for error messages."""
