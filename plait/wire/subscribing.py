"""Native protocol requests for subscriptions, seeking and filtered fetches.

Shared subscriptions are consumed with CONSUME and SETTLE, like queues.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from plait.wire.fields import I31_MAX, I63_MAX, NAME, U31, U63, Layout, boolean, integer, mapping
from plait.wire.requests import Request, request

SUBSCRIBE = 63
UNSUBSCRIBE = 64
SEEK = 65
FETCH_MATCHING = 66
POSITION = 67
CHANGE_SUBSCRIPTION = 68


@dataclass(slots=True)
class Subscribe(Request):
    """Create a shared subscription. Fails with `already_exists` only if the existing one differs."""

    KIND = SUBSCRIBE
    name: str
    subscription: str
    settings: dict[str, Any]
    """Fields of `SubscriptionSettings`. Omitted settings keep their existing or default values."""


@dataclass(slots=True)
class ChangeSubscription(Request):
    """Change a shared subscription's `max_deliveries` or `dead_letter`. Null removes a setting."""

    KIND = CHANGE_SUBSCRIPTION
    name: str
    subscription: str
    settings: dict[str, Any]


@dataclass(slots=True)
class Unsubscribe(Request):
    """Delete a subscription and notify its consumers."""

    KIND = UNSUBSCRIBE
    name: str
    subscription: str
    shared: bool
    """True to delete the queue-like (shared) subscription of this name, False for the offset-based one."""


@dataclass(slots=True)
class Seek(Request):
    """Move a subscription to another offset or time."""

    KIND = SEEK
    name: str
    subscription: str
    shared: bool
    partition: int
    """The partition, or -1 for all partitions."""
    at: str | int
    """The target: "beginning", "end" or an offset."""
    at_ms: int
    """Unless -1, overrides `at` with the first record at or after this timestamp."""


@dataclass(slots=True)
class FetchMatching(Request):
    """Fetch only the records that match a filter. The response's next offset shows how far the broker scanned."""

    KIND = FETCH_MATCHING
    name: str
    partition: int
    offset: int
    max_bytes: int
    wait_ms: int
    nearest: bool
    filter: dict[str, Any]
    """The message filter, serialized by `Filter.plain`."""


@dataclass(slots=True)
class Position(Request):
    """Get a subscription's committed offsets, waiting up to `wait_ms` for a seek to reset them."""

    KIND = POSITION
    subscription: str
    name: str
    known: int
    """The `sought` value of the last response, to wait for a newer seek, or -1 for an immediate response."""
    wait_ms: int


def _start(value: Any) -> Any:
    if value in ("beginning", "end") or (type(value) is int and 0 <= value <= I63_MAX):
        return value
    raise ValueError("must be 'beginning', 'end' or an offset")


_MS = integer(-1, I63_MAX)
LAYOUTS: tuple[Layout[Any], ...] = (
    request("SUBSCRIBE", Subscribe, NAME, NAME, mapping()),
    request("CHANGE_SUBSCRIPTION", ChangeSubscription, NAME, NAME, mapping()),
    request("UNSUBSCRIBE", Unsubscribe, NAME, NAME, boolean),
    request("SEEK", Seek, NAME, NAME, boolean, integer(-1, I31_MAX), _start, _MS),
    request("FETCH_MATCHING", FetchMatching, NAME, U31, U63, U31, U31, boolean, mapping()),
    request("POSITION", Position, NAME, NAME, _MS, U31),
)
