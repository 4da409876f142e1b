"""Divide the broker's file descriptors so that connections cannot use up those that storage and peers need."""

from __future__ import annotations

import contextlib
import sys
from dataclasses import dataclass

RESERVED_FILES = 112
"""Descriptors kept for storage (cached segments, WAL, snapshots) and the process (listeners, event loop)."""
PEER_CONNECTIONS_MAX = 1_024
"""Descriptors reserved for connections to other nodes (two each), capped at 1/8 of the process's limit."""
TRANSIENT_CONNECTIONS_MAX = 64
"""Cap on each kind of short-lived connection: HTTP, handshakes with other nodes, and clients being refused."""
CONNECTIONS_MIN = 8
"""Connections that each listener accepts however low the descriptor limit is."""
FALLBACK_LIMITS = (24_576, 10_240)
"""Soft limits to try on macOS, whose hard limit is "unlimited" but whose kernel refuses that as a soft limit."""


@dataclass(frozen=True, slots=True)
class DescriptorBudget:
    """Connection limits derived from the process's limit on open files (`ulimit -n`)."""

    limit: int

    @property
    def transient(self) -> int:
        """The limit for each kind of short-lived connection: HTTP, node handshakes, and clients being refused."""
        return max(CONNECTIONS_MIN, min(TRANSIENT_CONNECTIONS_MAX, self.limit // 32))

    @property
    def clients(self) -> int:
        peers = min(PEER_CONNECTIONS_MAX, self.limit // 8)
        return max(CONNECTIONS_MIN, self.limit - RESERVED_FILES - peers - 3 * self.transient)


def descriptors_needed(clients: int) -> int:
    """Return the `ulimit -n` needed for this many clients plus storage, peer and HTTP connections."""
    return clients + RESERVED_FILES + PEER_CONNECTIONS_MAX + 3 * TRANSIENT_CONNECTIONS_MAX


def raise_descriptor_limit() -> None:
    """Raise the soft limit to the hard limit, or as far as the system allows."""
    import resource

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    fallbacks = [limit for limit in FALLBACK_LIMITS if limit > soft]
    for limit in (hard, *fallbacks):
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            return


def descriptor_budget() -> DescriptorBudget:
    import resource

    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return DescriptorBudget(sys.maxsize if soft == resource.RLIM_INFINITY else soft)
