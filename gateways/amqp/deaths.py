"""The `x-death` headers of a dead-lettered message, with RabbitMQ's field types and reasons."""

from __future__ import annotations

from cluster.model.dead_letter_counts import DeathCount, read_counts
from gateways.amqp.tables import Table, Timestamp
from plait.wire.dead_letters import Headers

_REASONS = {"overflow": "maxlen", "max-deliveries": "delivery_limit"}
"""The reasons that RabbitMQ names differently."""


def death_headers(headers: Headers) -> Table:
    """Return the application headers to set on a delivered record. They replace any that its publisher set."""
    counts = read_counts(headers)
    if not counts:
        return {}
    deaths = [_death(each) for each in counts]
    first = next((death for death, each in zip(deaths, counts, strict=True) if each.first), deaths[-1])
    table: Table = {"x-death": deaths}
    for which, death in (("first", first), ("last", deaths[0])):
        table |= {f"x-{which}-death-{field}": death[field] for field in ("exchange", "queue", "reason")}
    return table


def _death(count: DeathCount) -> Table:
    queue = count.name or count.queue
    death: Table = {
        "count": count.count,
        "reason": _REASONS.get(count.reason, count.reason),
        "queue": queue,
        "time": Timestamp(count.time_ms // 1_000),
        "exchange": count.exchange,
        "routing-keys": list(count.routing_keys or (queue,)),
    }
    if count.ttl_ms is not None:
        death["original-expiration"] = str(count.ttl_ms)
    return death
