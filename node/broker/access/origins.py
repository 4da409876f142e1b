"""Keeps a client that writes a record's headers itself from forging where the record came from.

The rule: while authentication is on, headers may claim only what their user could have made true. That is its own
name as the sender, and an exchange or a dead letter's source to which it may write. As with AMQP's `user_id`, only
the tag "impersonator" allows another sender. It also allows any route, so that a program can forward messages.
"""

from __future__ import annotations

from collections.abc import Iterable

from node.broker.access.guard import Guard
from node.records.origins import Origin
from plait.wire.names import ESCAPE

TRANSLATED_PROTOCOLS = ("amqp", "sqs")
"""Their gateways make a record's headers, from facts that they have checked."""
ADVICE = "nothing was stored: leave out that header, or ask an administrator for the tag impersonator"


def require_origins(guard: Guard, destination: str, origins: Iterable[Origin]) -> None:
    """Raises PermissionDenied. `destination` is a key in the namespace that the record is published to."""
    for origin in origins:
        missing = _missing_right(guard, destination, origin)
        if missing and not guard.impersonates:
            guard.refuse(f"{missing}, as the header {origin.header} claims", ADVICE)


def _missing_right(guard: Guard, destination: str, origin: Origin) -> str:
    match origin.kind:
        case "user":
            return "" if origin.name == guard.user else f"right to publish as {origin.name!r:.300}"
        case "message id":
            return "right to choose an SQS MessageId"
        case "exchange":
            is_allowed = guard.is_granted(_exchange_key(guard, destination, origin.name), "write")
            return "" if is_allowed else f"write permission on exchange {origin.name!r:.300}"
        case "awaited jobs":
            is_allowed = guard.may(origin.name, "write") or guard.may(origin.name, "read")
            return "" if is_allowed else f"permission on the queue {origin.name!r:.300}"
        case "dead letter":
            # A redrive writes to a source queue, but only makes a topic's subscription read its record again.
            source = guard.catalogue.topic(origin.name)
            is_read_topic = source is not None and source.kind == "topic" and guard.may(origin.name, "read")
            is_allowed = is_read_topic or guard.may(origin.name, "write")
            return "" if is_allowed else f"write permission on the dead letter's source {origin.name!r:.300}"


def _exchange_key(guard: Guard, destination: str, exchange: str) -> str:
    """Return the key of the exchange that a consumer of `destination` takes the name for."""
    namespace, _ = guard.names.owner(destination)
    if namespace:
        return f"{namespace}.{exchange}"
    key = guard.names.prefix + exchange
    return key if guard.names.owner(key) == ("", key) else ESCAPE + key
