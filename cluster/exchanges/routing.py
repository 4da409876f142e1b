"""Follow a message through exchanges to the queues and topics that receive it."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct, field

from cluster.exchanges.binding import Binding
from cluster.exchanges.consistent_hash import HashMatcher, hashed_value, hashes_headers
from cluster.exchanges.matchers import HeaderValues
from cluster.exchanges.table import DELAYED_TYPE, Exchange, Exchanges


class Route(Struct):
    destinations: dict[str, bool] = field(default_factory=dict)
    """The key of each queue or topic, and whether the message reached it through a delayed exchange."""
    reads_headers: bool = False
    """Whether other headers could give another route."""
    fanout_bindings: list[Binding] = field(default_factory=list)
    """The bindings of the fanout exchanges on the route, which may be SNS subscriptions."""


def route(exchanges: Exchanges, start: Exchange, routing_keys: Sequence[str], headers: HeaderValues) -> Route:
    """Route a message from any exchange but the default one. Each exchange is visited once, so cycles end."""
    found = Route()
    seen, visits = {start.name}, [(start, False)]
    for exchange, was_delayed in visits:  # grows during the loop
        delayed = was_delayed or exchange.type == DELAYED_TYPE
        matching = exchange.matching
        found.reads_headers |= matching == "headers"
        matcher = exchanges.bindings.matcher(exchange.vhost, exchange.name, matching)
        if isinstance(matcher, HashMatcher) and hashes_headers(exchange.arguments):
            found.reads_headers = True
            bindings = matcher.pick(hashed_value(exchange.arguments, headers))
        else:
            keys = routing_keys if matching in ("direct", "topic") else routing_keys[:1] or ("",)
            bindings = [binding for key in keys for binding in matcher.match(key, headers)]
        onward = [exchange.alternate] if exchange.alternate and not bindings else []
        if exchange.type == "fanout":
            found.fanout_bindings += bindings
        for binding in bindings:
            if binding.to == "queue":
                found.destinations.setdefault(binding.destination, delayed)
            else:
                onward.append(binding.destination)
        for name in onward:
            if name not in seen and (following := exchanges.get(start.vhost, name)) is not None:
                seen.add(name)
                visits.append((following, delayed))
    return found
