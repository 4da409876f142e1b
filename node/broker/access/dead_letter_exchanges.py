"""The checks for setting a dead-letter exchange. As in RabbitMQ, it needs write permission on the exchange."""

from __future__ import annotations

from typing import Any

from node.broker.access.exchanges import DEFAULT_EXCHANGE_ALIAS
from node.broker.access.guard import Guard
from node.broker.access.namespace import EXCHANGE_NAMESPACE
from plait.wire.names import ESCAPE


def exchange_key(guard: Guard, source: str, settings: dict[str, Any]) -> str | None:
    """Return the permission key of the exchange that `settings` make `source` write to, or None if they do not."""
    if settings.get("dead_letter_exchange") is None and "dead_letter_routing_key" not in settings:
        return None
    topic = guard.catalogue.topic(source)
    current = topic and topic.settings
    exchange = settings.get("dead_letter_exchange", getattr(current, "dead_letter_exchange", None) or "")
    if not isinstance(exchange, str):
        return None
    name = exchange or DEFAULT_EXCHANGE_ALIAS
    unregistered = settings.get(EXCHANGE_NAMESPACE, getattr(current, EXCHANGE_NAMESPACE, None))
    if namespace := guard.names.owner(source)[0] or unregistered:
        return f"{namespace}.{name}"
    return name if guard.names.owner(name) == ("", name) else ESCAPE + name
