"""Resource limits of the native gateway. The constants are the defaults of `GatewayLimits`."""

from __future__ import annotations

from dataclasses import dataclass

from gateways.common.limits import ListenerLimits

FRAME_BYTES_MARGIN = 65_536
"""Bytes by which a frame may exceed the maximum batch size, to leave room for its header."""
LOGIN_BYTES_MAX = 16 * 1024
"""Maximum input from a client that has yet to log in."""
PUBLISH_IN_FLIGHT_BYTES = 8 * 1024 * 1024
"""Unacknowledged publish bytes per connection above which reading pauses."""
REQUESTS_PENDING_MAX = 1_024
"""In-flight requests per connection, excluding long polls, above which reading pauses."""
FETCHES_WAITING_MAX = 10_000
"""Maximum long polls (FETCH, RECEIVE, HEARTBEAT, POSITION) per connection. Further ones get `limit_reached`."""
FETCH_BYTES_MAX = 4 * 1024 * 1024
"""Cap on the `max_bytes` of a FETCH."""
FETCH_IN_FLIGHT_BYTES = 64 * 1024 * 1024
"""Memory limit for one connection's in-flight fetches. Each read reserves the maximum batch size."""
IDLE_FETCH_MS = 5_000
"""A fetch whose `wait_ms` is at least this may be kept waiting for longer than it asked."""
IDLE_FETCHES_PER_S = 400
"""Those waits are made so long that at most about this many of the gateway's long polls time out per second."""
FETCH_WAIT_MS_MAX = 60_000
"""Cap on the `wait_ms` of a FETCH or RECEIVE."""
CONSUMERS_MAX = 10_000
"""Maximum consumers per connection. Further ones get `limit_reached`."""
PREFETCH_RECORDS_MAX = 100_000
"""Maximum prefetch of a consumer. A larger value gets `bad_request`."""
TRANSACTIONS_MAX = 1_000
"""Maximum open transactions per connection. Further ones get `limit_reached`."""


@dataclass(frozen=True, slots=True)
class GatewayLimits(ListenerLimits):
    """The limits of one gateway; see the constants of this module for what each one bounds."""

    publish_in_flight_bytes: int = PUBLISH_IN_FLIGHT_BYTES
    requests_pending_max: int = REQUESTS_PENDING_MAX
    fetches_waiting_max: int = FETCHES_WAITING_MAX
    fetch_bytes_max: int = FETCH_BYTES_MAX
    fetch_in_flight_bytes: int = FETCH_IN_FLIGHT_BYTES
    fetch_wait_ms_max: int = FETCH_WAIT_MS_MAX
    consumers_max: int = CONSUMERS_MAX
    prefetch_records_max: int = PREFETCH_RECORDS_MAX
    transactions_max: int = TRANSACTIONS_MAX
