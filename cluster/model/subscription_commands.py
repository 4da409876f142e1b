"""Catalogue commands for shared subscriptions and the consumers of ephemeral subscriptions."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, slots=True)
class Subscribe:
    """Create a shared subscription unless one with the same settings exists."""

    topic: str
    name: str
    settings: Mapping[str, Any] = field(hash=False)
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class Unsubscribe:
    """Delete a shared subscription and its backlog."""

    topic: str
    name: str
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class Attend:
    """Add a consumer to an ephemeral subscription."""

    subscription_id: int
    consumer: str
    """The consumer id, `node.incarnation.number`, which is never reused."""
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class Depart:
    """Remove a consumer from an ephemeral subscription."""

    subscription_id: int
    consumer: str
    cancelled: bool
    """True if the consumer cancelled, which deletes the subscription if no live consumer remains. False if the
    consumer lost its connection and may reconnect.
    """
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class Vanish:
    """Delete an unused ephemeral subscription, unless a consumer has registered in the meantime."""

    subscription_id: int
    attended: int
    """The subscription's registration count when it was found to be unused."""
    stamp_ms: int


SubscriptionCommand = Subscribe | Unsubscribe | Attend | Depart | Vanish
"""The commands applied by `cluster.catalogue.subscriptions`."""
SUBSCRIPTION_NUMBERS: dict[type[Any], int] = {Subscribe: 35, Unsubscribe: 36, Attend: 37, Depart: 38, Vanish: 39}
SUBSCRIPTION_FIELD_TYPES: dict[type[Any], tuple[type, ...]] = {
    Subscribe: (str, str, dict, int),
    Unsubscribe: (str, str, int),
    Attend: (int, str, int),
    Depart: (int, str, bool, int),
    Vanish: (int, int, int),
}
