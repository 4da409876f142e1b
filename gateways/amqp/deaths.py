"""The `x-death` headers of a dead-lettered message, with RabbitMQ's field types and reasons."""

from __future__ import annotations

from cluster.model.dead_letter_counts import AMQP_REASONS, DeathCount, first_and_last_deaths
from plait.wire.amqp.tables import Table, Timestamp


def death_headers(counts: list[DeathCount], had_zero_ttl: bool) -> Table:
    """Return the application headers to set on a delivered record. They replace any that its publisher set."""
    if not counts:
        return {}
    return {"x-death": [_death(death, had_zero_ttl) for death in counts], **first_and_last_deaths(counts)}


def _death(count: DeathCount, had_zero_ttl: bool) -> Table:
    # `count.queue` includes the namespace. `count.name` is the name that clients use, if one was recorded.
    queue = count.name or count.queue
    death: Table = {
        "count": count.count,
        "reason": AMQP_REASONS.get(count.reason, count.reason),
        "queue": queue,
        "time": Timestamp(count.time_ms // 1_000),
        "exchange": count.exchange,
        "routing-keys": list(count.routing_keys or (queue,)),
    }
    if count.ttl_ms is not None:
        # An expiration of 0 is stored as a TTL of 1 ms, so only `had_zero_ttl` tells that it was published as 0.
        death["original-expiration"] = "0" if had_zero_ttl else str(count.ttl_ms)
    return death
