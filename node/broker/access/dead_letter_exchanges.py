"""The checks for setting a dead-letter exchange. As in RabbitMQ, it needs write permission on the exchange."""

from __future__ import annotations

from typing import Any

from node.broker.access.exchanges import DEFAULT_EXCHANGE_ALIAS
from node.broker.access.guard import Guard
from node.broker.access.namespace import ESCAPE
from plait.wire.errors import SettingInvalid


def exchange_key(guard: Guard, source: str, settings: dict[str, Any]) -> str | None:
    """Return the permission key of the exchange that `settings` make `source` write to, or None if they do not.

    Raises SettingInvalid if the session's namespace is not registered, and so has no exchanges.
    """
    exchange = settings.get("dead_letter_exchange")
    if "dead_letter_routing_key" in settings and "dead_letter_exchange" not in settings:
        topic = guard.catalogue.topic(source)
        exchange = getattr(topic and topic.settings, "dead_letter_exchange", None) or ""
    if not isinstance(exchange, str):
        return None
    namespace, name = guard.names.owner(source)[0], exchange or DEFAULT_EXCHANGE_ALIAS
    if guard.names.name not in ("", namespace):
        raise SettingInvalid(
            f"setting dead_letter_exchange: namespace {guard.names.name!r} has no exchanges; "
            "register it with `plait namespace create`"
        )
    if namespace:
        return f"{namespace}.{name}"
    return name if guard.names.owner(name) == ("", name) else ESCAPE + name
