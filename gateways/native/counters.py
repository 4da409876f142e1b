"""Counters behind the native gateway's metrics."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(slots=True)
class Counters:
    """Totals since the gateway started. Fields ending in `_now` are gauges."""

    connections_now: int = 0
    input_bytes_now: int = 0
    """Bytes received but not yet processed, summed over all connections."""
    connections_accepted: int = 0
    connections_refused: int = 0
    handshakes_late: int = 0
    heartbeat_timeouts: int = 0
    connections_stalled: int = 0
    """Connections closed because the client stopped reading, or stopped sending mid-frame."""
    accept_errors: int = 0
    bytes_received: int = 0
    bytes_sent: int = 0
    publishes: int = 0
    publish_bytes: int = 0
    fetches: int = 0
    deliveries: int = 0
    """Number of DELIVER frames sent to consumers."""
    records_delivered: int = 0
    settles: int = 0
    records_fetched: int = 0
    errors: int = 0
    """Number of ERROR frames sent to clients."""
    errors_by_code: dict[str, int] = field(default_factory=dict)
    internal_errors: int = 0
    """Unexpected exceptions in sessions; each one is in the log."""

    def count_error(self, code: str) -> None:
        self.errors += 1
        self.errors_by_code[code] = self.errors_by_code.get(code, 0) + 1
