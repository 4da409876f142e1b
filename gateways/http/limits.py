"""Resource limits of the HTTP gateway. The constants are the defaults of `HttpLimits`."""

from __future__ import annotations

from dataclasses import dataclass

CONNECTIONS_MAX = 64
"""Maximum open connections. A new one evicts the oldest, so that health checks always get through."""
TARGET_BYTES_MAX = 1_024
"""Maximum length of the request target (path and query). Exceeding it gives status 414."""
HEAD_BYTES_MAX = 8 * 1024
"""Maximum size of the request line and headers. Exceeding it gives status 431."""
PIPELINED_MAX = 16
"""Maximum pipelined requests awaiting a response. Exceeding it closes the connection."""
IDLE_S = 60.0
"""Idle timeout between requests."""
REQUEST_S = 5.0
"""Timeout from a request's first byte to its last. Exceeding it gives status 408."""
RESPONSE_S = 10.0
"""Timeout for building a response, and separately for sending it."""


@dataclass(frozen=True, slots=True)
class HttpLimits:
    """The limits of one gateway; see the constants of this module for what each one bounds."""

    connections_max: int = CONNECTIONS_MAX
    target_bytes_max: int = TARGET_BYTES_MAX
    head_bytes_max: int = HEAD_BYTES_MAX
    pipelined_max: int = PIPELINED_MAX
    idle_s: float = IDLE_S
    request_s: float = REQUEST_S
    answer_s: float = RESPONSE_S
