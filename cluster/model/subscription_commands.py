"""Commands about the shared subscriptions of topics: which there are, and who consumes those that are not durable.

Part of the catalogue's commands (cluster/model/commands.py), carried out by cluster/catalogue/subscriptions.py.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, slots=True)
class Subscribe:
    """There is to be a shared subscription of a topic like this; the same again is fine."""

    topic: str
    name: str
    settings: Mapping[str, Any] = field(hash=False)
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class Unsubscribe:
    """It is to go, with what it has not acknowledged."""

    topic: str
    name: str
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class Attend:
    """A subscription that is not durable has one consumer more."""

    subscription_id: int
    consumer: str
    """node.incarnation.number: unique for ever."""
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class Depart:
    """It has one consumer less."""

    subscription_id: int
    consumer: str
    cancelled: bool
    """The consumer said that it is done: if it was the last one, the subscription goes with it. Otherwise its
    connection was lost, and it may come back."""
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class Vanish:
    """It has had no consumers for long enough, and goes; unless somebody has come since."""

    subscription_id: int
    attended: int
    """How many consumers it had had when that was found."""
    stamp_ms: int


SubscriptionCommand = Subscribe | Unsubscribe | Attend | Depart | Vanish
"""What cluster/catalogue/subscriptions.py carries out."""
SUBSCRIPTION_NUMBERS: dict[type[Any], int] = {Subscribe: 35, Unsubscribe: 36, Attend: 37, Depart: 38, Vanish: 39}
SUBSCRIPTION_FIELD_TYPES: dict[type[Any], tuple[type, ...]] = {
    Subscribe: (str, str, dict, int),
    Unsubscribe: (str, str, int),
    Attend: (int, str, int),
    Depart: (int, str, bool, int),
    Vanish: (int, int, int),
}
