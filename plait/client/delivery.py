"""What a program asks of a queue for one message, and the headers that carry it.

publish(value, delay_s=60, priority=9) ──> ("plait.delay", b"60000"), ("plait.priority", b"9")
"""

from __future__ import annotations

from datetime import datetime
from functools import lru_cache
from typing import Any, TypedDict, cast

from plait.wire.delivery import CORRELATION_ID, REPLY_TO, TIME_MS_MAX, Delivery
from plait.wire.errors import BadRequest
from plait.wire.priority_batch import Asked

ASKED_MAX = 1_024
"""Different wishes of messages whose headers are remembered."""


class DeliveryOptions(TypedDict, total=False):
    """Options of one message. Of its queue only; a topic keeps them and does nothing with them."""

    delay_s: float
    """Deliver it so many seconds after it is stored; 0: at once, also where the queue has a delay."""
    deliver_at: datetime
    """Deliver it then, and not before. Without a time zone: local time, as datetime has it."""
    ttl_s: float
    """Deliver it no more when it could be delivered for so many seconds."""
    expires_at: datetime
    """Deliver it no more from then on."""
    priority: int
    """0 to 9; the highest first."""
    group: str
    """Of the messages of a group one is out at a time, in the order of publishing."""
    dedup_id: str
    """Of messages with the same one, within the queue's `dedup_window_ms`, only the first is delivered."""
    correlation_id: str
    """Which request this is, or is the answer to. For programs; the broker does nothing with it."""
    reply_to: str
    """The queue to which an answer goes. For programs; the broker does nothing with it."""


def asked(options: DeliveryOptions) -> Asked:
    """The headers of a message with these options; one object for many that ask the same. Raises as
    `delivery_headers` does."""
    try:
        return _remembered(tuple(options), *options.values())
    except TypeError:  # an option that is no option, or of a type that has none: that says it better
        return Asked(delivery_headers(options))


@lru_cache(maxsize=ASKED_MAX, typed=True)
def _remembered(names: tuple[str, ...], *values: Any) -> Asked:
    return Asked(delivery_headers(cast(DeliveryOptions, dict(zip(names, values, strict=True)))))


def delivery_headers(options: DeliveryOptions) -> list[tuple[str, bytes]]:
    """The headers of a message with these options. Raises BadRequest for what no message can ask, TypeError."""
    unknown = options.keys() - DeliveryOptions.__annotations__.keys()
    if unknown:
        raise TypeError(f"a message has no option {min(unknown)!r}; there are {', '.join(_NAMES)}")
    for name, value in options.items():
        types, words = _TYPES[name]
        if value is not None and (not isinstance(value, types) or isinstance(value, bool)):
            raise TypeError(f"{name} is {words}, not {value!r}")
    asked = Delivery(
        deliver_at_ms=_time_ms(options.get("deliver_at")),
        delay_ms=span_ms("delay_s", options.get("delay_s")),
        expires_at_ms=_time_ms(options.get("expires_at")),
        ttl_ms=span_ms("ttl_s", options.get("ttl_s")),
        priority=options.get("priority") or 0,
        group=options.get("group") or "",
        dedup=options.get("dedup_id") or "",
    )
    told = ((CORRELATION_ID, options.get("correlation_id")), (REPLY_TO, options.get("reply_to")))
    return [*asked.headers(), *((name, text.encode()) for name, text in told if text is not None)]


def span_ms(name: str, seconds: float | None, most_ms: int = TIME_MS_MAX) -> int | None:
    """A span of time in milliseconds. Raises BadRequest for one that nobody can wait for."""
    if seconds is None:
        return None
    if not 0 <= seconds * 1_000 <= most_ms:  # what is no number at all is not, either
        raise BadRequest(f"{name} is a number of seconds from 0 to {most_ms // 1_000:,}, not {seconds}.")
    return round(seconds * 1_000)


def _time_ms(when: datetime | None) -> int:
    """0 says that there is none, so a time before 1970 is just after it."""
    return 0 if when is None else max(1, round(when.timestamp() * 1_000))


_NAMES = sorted(DeliveryOptions.__annotations__)
_SECONDS = ((int, float), "a number of seconds")
_WHEN = (datetime, "a datetime")
_TEXT = (str, "text")
_TYPES: dict[str, tuple[Any, str]] = {
    **dict.fromkeys(("delay_s", "ttl_s"), _SECONDS),
    **dict.fromkeys(("deliver_at", "expires_at"), _WHEN),
    **dict.fromkeys(("group", "dedup_id", "correlation_id", "reply_to"), _TEXT),
    "priority": (int, "a whole number"),
}
"""What each option is, also in words."""
