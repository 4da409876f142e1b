"""Limits of a listener and its connections. The constants are the defaults of `ListenerLimits`."""

from __future__ import annotations

from dataclasses import dataclass

CONNECTIONS_MAX = 20_000
"""Maximum open connections. Further ones get `limit_reached` and are closed."""
REFUSALS_MAX = 64
"""Maximum excess connections being sent a `limit_reached` error at once. Further ones are closed silently."""
HEARTBEAT_TIMEOUT_S = 60.0
"""Silence after which a client that negotiated heartbeats is disconnected. A value of 0 disables the timeout."""
HANDSHAKE_TIMEOUT_S = 10.0
"""Time allowed for the handshake before the connection is closed with `timed_out`."""
FRAME_STALL_S = 30.0
"""Silence allowed in the middle of a frame before the connection is closed with `timed_out`."""
WRITE_BUFFER_BYTES_HIGH = 4 * 1024 * 1024
"""High watermark of the write buffer, above which deliveries and new requests pause."""
WRITE_BUFFER_BYTES_LOW = 1 * 1024 * 1024
"""Low watermark of the write buffer, below which they resume."""
INPUT_BYTES_MAX = 256 * 1024 * 1024
"""Maximum bytes of partial frames on all connections. The one that exceeds it is closed with `limit_reached`."""
SEND_STALL_S = 30.0
"""Timeout for one socket write. A client that reads too slowly to meet it is disconnected; see also
`Listener.allows_slow_readers`.
"""
SHUTDOWN_FLUSH_S = 5.0
"""Time allowed for flushing output to clients at shutdown."""


@dataclass(frozen=True, slots=True)
class ListenerLimits:
    """See the constants of this module for what each limit bounds."""

    connections_max: int = CONNECTIONS_MAX
    refusals_max: int = REFUSALS_MAX
    heartbeat_timeout_s: float = HEARTBEAT_TIMEOUT_S
    handshake_timeout_s: float = HANDSHAKE_TIMEOUT_S
    frame_stall_s: float = FRAME_STALL_S
    outbox_bytes_high: int = WRITE_BUFFER_BYTES_HIGH
    outbox_bytes_low: int = WRITE_BUFFER_BYTES_LOW
    input_bytes_max: int = INPUT_BYTES_MAX
    send_stall_s: float = SEND_STALL_S
    shutdown_flush_s: float = SHUTDOWN_FLUSH_S
    consumer_timeout_s: int = 0
    """Time allowed to settle a delivery whose lease has no deadline, or 0 for no limit."""
