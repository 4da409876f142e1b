"""Counters behind a listener's metrics."""

from __future__ import annotations

from msgspec import Struct


class ListenerCounters(Struct):
    """Totals since the listener started. Fields ending in `_now` are gauges."""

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
    internal_errors: int = 0
    """Unexpected exceptions in sessions; each one is in the log."""
