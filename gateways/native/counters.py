"""Counters behind the native gateway's metrics."""

from __future__ import annotations

from msgspec import field

from gateways.common.counters import ListenerCounters


class Counters(ListenerCounters):
    """Totals since the gateway started."""

    publishes: int = 0
    publish_bytes: int = 0
    fetches: int = 0
    long_polls_now: int = 0
    deliveries: int = 0
    """Number of DELIVER frames sent to consumers."""
    records_delivered: int = 0
    settles: int = 0
    records_fetched: int = 0
    errors: int = 0
    """Number of ERROR frames sent to clients."""
    errors_by_code: dict[str, int] = field(default_factory=dict)

    def count_error(self, code: str) -> None:
        self.errors += 1
        self.errors_by_code[code] = self.errors_by_code.get(code, 0) + 1
