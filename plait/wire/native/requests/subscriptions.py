"""Native protocol requests for subscriptions, seeking and filtered fetches.

Shared subscriptions are consumed with CONSUME and SETTLE, like queues.
"""

from typing import Annotated, Any

from plait.wire.native.declaration import Request, request
from plait.wire.native.fields import I31_MAX, I63_MAX, U31, U63, integer


def _start(value: Any) -> Any:
    if value in ("beginning", "end") or (type(value) is int and 0 <= value <= I63_MAX):
        return value
    raise ValueError("must be 'beginning', 'end' or an offset")


_MS = integer(-1, I63_MAX)


@request(63, "SUBSCRIBE")
class Subscribe(Request):
    """Create a shared subscription. Fails with `already_exists` only if the existing one differs."""

    name: str
    subscription: str
    settings: dict[str, Any]
    """Fields of `SubscriptionSettings`. Omitted settings keep their existing or default values."""


@request(68, "CHANGE_SUBSCRIPTION")
class ChangeSubscription(Request):
    """Change a shared subscription's `max_deliveries` or `dead_letter`. Null removes a setting."""

    name: str
    subscription: str
    settings: dict[str, Any]


@request(64, "UNSUBSCRIBE")
class Unsubscribe(Request):
    """Delete a subscription and notify its consumers."""

    name: str
    subscription: str
    shared: bool
    """True to delete the queue-like (shared) subscription of this name, False for the offset-based one."""


@request(65, "SEEK")
class Seek(Request):
    """Move a subscription to another offset or time."""

    name: str
    subscription: str
    shared: bool
    partition: Annotated[int, integer(-1, I31_MAX)]
    """The partition, or -1 for all partitions."""
    at: Annotated[str | int, _start]
    """The target: "beginning", "end" or an offset."""
    at_ms: Annotated[int, _MS]
    """Unless -1, overrides `at` with the first record at or after this timestamp."""


@request(66, "FETCH_MATCHING", read_only=True, long_poll=True)
class FetchMatching(Request):
    """Fetch only the records that match a filter. The response's next offset shows how far the broker scanned."""

    name: str
    partition: Annotated[int, U31]
    offset: Annotated[int, U63]
    max_bytes: Annotated[int, U31]
    wait_ms: Annotated[int, U31]
    nearest: bool
    filter: dict[str, Any]
    """The message filter, serialized by `Filter.plain`."""


@request(67, "POSITION", read_only=True, long_poll=True)
class Position(Request):
    """Get a subscription's committed offsets, waiting up to `wait_ms` for a seek to reset them."""

    subscription: str
    name: str
    known: Annotated[int, _MS]
    """The `sought` value of the last response, to wait for a newer seek, or -1 for an immediate response."""
    wait_ms: Annotated[int, U31]
