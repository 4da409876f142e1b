"""Reads and rewrites the routing headers of a record that passes through a dead-letter exchange."""

from __future__ import annotations

from collections.abc import Mapping

from cluster.model.dead_letter_counts import DeathCount, counted, read_counts
from node.state.routed_dead_letters import Route
from plait.wire.headers.dead_letters import Headers
from plait.wire.headers.delivery import TTL
from plait.wire.headers.routing import BCC, CC, EXCHANGE, ROUTING_KEY, read_keys
from plait.wire.names import NAME_BYTES_MAX


def routing_keys(headers: Headers, route: Route) -> list[str]:
    """Return the keys to route a dead letter with."""
    if route.routing_key is not None:
        return [route.routing_key]
    values = dict(headers)
    return [*_visible_keys(values, route), *read_keys(values.get(BCC))]


def rerouted(headers: Headers, route: Route) -> list[tuple[str, bytes | None]]:
    """Return the headers of a record as if it had been published to the dead-letter exchange."""
    if route.routing_key is None:
        return _with_route(headers, route.exchange, _visible_keys(dict(headers), route)[0])
    kept = [header for header in headers if header[0] not in (CC, BCC)]
    return _with_route(kept, route.exchange, route.routing_key)


def with_source_route(headers: Headers, queue: str) -> Headers:
    """Return the headers of a dead letter with the exchange and routing key that it had in `queue`, if known."""
    for each in read_counts(headers):
        if each.queue == queue and each.routing_keys:
            return _with_route(headers, each.exchange, each.routing_keys[0])
    return headers


def death_counts(headers: Headers, route: Route, queue: str, reason: str, time_ms: int) -> list[DeathCount]:
    """Return a record's counts once `queue` has dead-lettered it."""
    values = dict(headers)
    ttl = values.get(TTL) or b""
    ttl_ms = int(ttl) if ttl.isdigit() and len(ttl) < 20 else None
    exchange, keys = _text(values.get(EXCHANGE)), tuple(_visible_keys(values, route))
    name = "" if route.default_key == queue else route.default_key
    return counted(read_counts(headers), DeathCount(queue, reason, 1, time_ms, exchange, keys, ttl_ms, name=name))


def _visible_keys(values: Mapping[str, bytes | None], route: Route) -> list[str]:
    key = _text(values[ROUTING_KEY]) if ROUTING_KEY in values else route.default_key
    return [key, *read_keys(values.get(CC))]


def _with_route(headers: Headers, exchange: str, routing_key: str) -> list[tuple[str, bytes | None]]:
    kept = [header for header in headers if header[0] not in (EXCHANGE, ROUTING_KEY)]
    return [*kept, *([(EXCHANGE, exchange.encode())] if exchange else ()), (ROUTING_KEY, routing_key.encode())]


def _text(value: bytes | None) -> str:
    return (value or b"")[:NAME_BYTES_MAX].decode(errors="ignore")
