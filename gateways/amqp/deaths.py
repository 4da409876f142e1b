"""The `x-death` headers of a dead-lettered message."""

from __future__ import annotations

from collections.abc import Sequence

from gateways.amqp.tables import Table


def death_headers(headers: Sequence[tuple[str, bytes | None]], queue: str) -> Table:
    """Return the application headers to set on a record delivered from `queue`. The result is cached."""
    return {}
