"""What a partition is asked and told: the messages of its mailbox, beside those of publishing and of readers."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from node.delivery.record_state import CRASHED, Loss
from node.dispatch.dispatcher import NOTHING_DELIVERED, Consumer, Delivered
from plait.wire.errors import PlaitError
from replication.machine.interface import Range
from replication.runtime.actor import Promise


@dataclass(slots=True)
class Attach:
    """A consumer comes, perhaps again: it has had what was leased to it up to `delivered`."""

    consumer: Consumer
    delivered: Delivered = NOTHING_DELIVERED
    promise: Promise[None] = field(default_factory=Promise)


@dataclass(slots=True)
class Leave:
    """These consumers are none here any more; what they hold stays theirs until somebody says more of them."""

    consumers: list[str]


@dataclass(slots=True)
class Submit:
    """Somebody has one command (node/records/entries.py) applied; the answer is its result."""

    command: list[Any]
    promise: Promise[Any] = field(default_factory=Promise)


@dataclass(slots=True)
class ClientGone:
    """A connection has ended: what waits for it is dropped."""

    client: str


@dataclass(slots=True)
class ClientsGone:
    """A node is gone with all its clients, whose names begin so."""

    prefix: str


@dataclass(slots=True)
class DeadLettered:
    """These records of the outbox are in the dead-letter queue."""

    moved: Range
    promise: Promise[None] = field(default_factory=Promise)


@dataclass(slots=True)
class ConsumersGone:
    """Consumers are gone, and what they hold comes back: the node that they were clients of says so."""

    consumers: list[str]
    promise: Promise[None] = field(default_factory=Promise)
    cancelled: bool = False
    """Their clients have said so: they do not come back."""
    loss: Loss = CRASHED


@dataclass(slots=True)
class NodesChanged:
    """Nodes have started anew, are dead or were removed: consumers of their earlier lives are gone."""


@dataclass(slots=True)
class SettingsChanged:
    """The topic or queue has other settings now."""


class SubscriptionsChanged:
    """The catalogue has other shared subscriptions of the topic."""


@dataclass(slots=True)
class Look:
    """Something may be possible now that was not before: grant, or retry what waits."""


@dataclass(slots=True)
class Alarm:
    """The time has come that the partition asked to be woken at."""


def turn_away(messages: list[Any], error: PlaitError) -> None:
    """Answer those of them that somebody waits for."""
    for message in messages:
        promise = getattr(message, "promise", None)
        if promise is not None:
            promise.reject(error)
