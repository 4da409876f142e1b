"""Resource limits of the native gateway. The constants are the defaults of `GatewayLimits`."""

from __future__ import annotations

from dataclasses import dataclass

CONNECTIONS_MAX = 20_000
"""Maximum open connections. Further ones get `limit_reached` and are closed."""
REFUSALS_MAX = 64
"""Maximum excess connections being sent a `limit_reached` error at once. Further ones are closed silently."""
HEARTBEAT_TIMEOUT_S = 60.0
"""Silence after which a client that negotiated heartbeats is disconnected. A value of 0 disables the timeout."""
HANDSHAKE_TIMEOUT_S = 10.0
"""Time allowed for HELLO before the connection is closed with `timed_out`."""
FRAME_STALL_S = 30.0
"""Silence allowed in the middle of a frame before the connection is closed with `timed_out`."""
FRAME_BYTES_MARGIN = 65_536
"""Bytes by which a frame may exceed the maximum batch size, to leave room for its header."""
PUBLISH_IN_FLIGHT_BYTES = 8 * 1024 * 1024
"""Unacknowledged publish bytes per connection above which reading pauses."""
REQUESTS_PENDING_MAX = 1_024
"""In-flight requests per connection, excluding long polls, above which reading pauses."""
FETCHES_WAITING_MAX = 256
"""Maximum long polls (FETCH, RECEIVE, HEARTBEAT, POSITION) per connection. Further ones get `limit_reached`."""
FETCH_BYTES_MAX = 4 * 1024 * 1024
"""Cap on the `max_bytes` of a FETCH."""
FETCH_IN_FLIGHT_BYTES = 64 * 1024 * 1024
"""Memory limit for one connection's in-flight fetches. Each read reserves the maximum batch size."""
FETCH_WAIT_MS_MAX = 60_000
"""Cap on the `wait_ms` of a FETCH or RECEIVE."""
CONSUMERS_MAX = 1_024
"""Maximum consumers per connection. Further ones get `limit_reached`."""
PREFETCH_RECORDS_MAX = 100_000
"""Maximum prefetch of a consumer. A larger value gets `bad_request`."""
TRANSACTIONS_MAX = 1_000
"""Maximum open transactions per connection. Further ones get `limit_reached`."""
WRITE_BUFFER_BYTES_HIGH = 4 * 1024 * 1024
"""High watermark of the write buffer, above which deliveries and reading pause."""
WRITE_BUFFER_BYTES_LOW = 1 * 1024 * 1024
"""Low watermark of the write buffer, below which deliveries and reading resume."""
INPUT_BYTES_MAX = 256 * 1024 * 1024
"""Maximum bytes of partial frames on all connections. The one that exceeds it is closed with `limit_reached`."""
SEND_STALL_S = 30.0
"""Timeout for one socket write. A client that reads too slowly to meet it is disconnected."""
SHUTDOWN_FLUSH_S = 5.0
"""Time allowed for flushing output to clients at shutdown."""


@dataclass(frozen=True, slots=True)
class GatewayLimits:
    """The limits of one gateway; see the constants of this module for what each one bounds."""

    connections_max: int = CONNECTIONS_MAX
    refusals_max: int = REFUSALS_MAX
    heartbeat_timeout_s: float = HEARTBEAT_TIMEOUT_S
    handshake_timeout_s: float = HANDSHAKE_TIMEOUT_S
    frame_stall_s: float = FRAME_STALL_S
    publish_in_flight_bytes: int = PUBLISH_IN_FLIGHT_BYTES
    requests_pending_max: int = REQUESTS_PENDING_MAX
    fetches_waiting_max: int = FETCHES_WAITING_MAX
    fetch_bytes_max: int = FETCH_BYTES_MAX
    fetch_in_flight_bytes: int = FETCH_IN_FLIGHT_BYTES
    fetch_wait_ms_max: int = FETCH_WAIT_MS_MAX
    consumers_max: int = CONSUMERS_MAX
    prefetch_records_max: int = PREFETCH_RECORDS_MAX
    transactions_max: int = TRANSACTIONS_MAX
    outbox_bytes_high: int = WRITE_BUFFER_BYTES_HIGH
    outbox_bytes_low: int = WRITE_BUFFER_BYTES_LOW
    input_bytes_max: int = INPUT_BYTES_MAX
    send_stall_s: float = SEND_STALL_S
    shutdown_flush_s: float = SHUTDOWN_FLUSH_S
