"""Requests of the native protocol about shared subscriptions of topics: the classes, and what their fields may be.

Consuming one is CONSUME with its name; what is leased is settled as that of a queue.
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


@dataclass(slots=True)
class Subscribe(Request):
    """Has a topic have a shared subscription. The same settings again are fine; others are `already_exists`."""

    KIND = SUBSCRIBE
    name: str
    subscription: str
    settings: dict[str, Any]
    """Those of cluster/model/subscription_settings.py; what is left out is as it is, or as it is by itself."""


@dataclass(slots=True)
class Unsubscribe(Request):
    """Deletes a subscription of a topic; its consumers are told."""

    KIND = UNSUBSCRIBE
    name: str
    subscription: str
    shared: bool
    """A shared one; else a stream subscription, which is positions."""


@dataclass(slots=True)
class Seek(Request):
    """Has a subscription begin anew somewhere else."""

    KIND = SEEK
    name: str
    subscription: str
    shared: bool
    partition: int
    """-1: in all of them."""
    at: str | int
    """"beginning", "end", or an offset."""
    at_ms: int
    """Instead: the first record with at least this timestamp; -1: no."""


@dataclass(slots=True)
class FetchMatching(Request):
    """As FETCH, but only records that match a filter come; the next offset says how far the broker has looked."""

    KIND = FETCH_MATCHING
    name: str
    partition: int
    offset: int
    max_bytes: int
    wait_ms: int
    nearest: bool
    filter: dict[str, Any]
    """As plait/wire/filters.py writes it."""


@dataclass(slots=True)
class Position(Request):
    """Asks where a stream subscription is; waits up to `wait_ms` for it to be set to another place."""

    KIND = POSITION
    subscription: str
    name: str
    known: int
    """The last seek that the reader has heard of; -1: none, answer now."""
    wait_ms: int


def _start(value: Any) -> Any:
    if value in ("beginning", "end") or (type(value) is int and 0 <= value <= I63_MAX):
        return value
    raise ValueError("must be 'beginning', 'end' or an offset")


_MS = integer(-1, I63_MAX)
LAYOUTS: tuple[Layout[Any], ...] = (
    request("SUBSCRIBE", Subscribe, NAME, NAME, mapping()),
    request("UNSUBSCRIBE", Unsubscribe, NAME, NAME, boolean),
    request("SEEK", Seek, NAME, NAME, boolean, integer(-1, I31_MAX), _start, _MS),
    request("FETCH_MATCHING", FetchMatching, NAME, U31, U63, U31, U31, boolean, mapping()),
    request("POSITION", Position, NAME, NAME, _MS, U31),
)
