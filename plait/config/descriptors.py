"""Divide the broker's file descriptors so that connections cannot use up those that storage and peers need."""

from __future__ import annotations

import contextlib
import sys
from dataclasses import dataclass

RESERVED_FILES = 112
"""Descriptors kept for storage (cached segments, WAL, snapshots) and the process (listeners, event loop)."""
PEER_CONNECTIONS_MAX = 128
"""Descriptors kept for peer links, two per node; at most an eighth of the descriptor limit."""
TRANSIENT_CONNECTIONS_MAX = 64
"""Separate limit for HTTP connections, peer handshakes and refused clients; at most 1/32 of all descriptors."""
CONNECTIONS_MIN = 8
"""Connections that each listener accepts however low the descriptor limit is."""


@dataclass(frozen=True, slots=True)
class DescriptorBudget:
    """The connection limits that fit a descriptor limit."""

    limit: int

    @property
    def transient(self) -> int:
        """The limit for each of: HTTP connections, peer handshakes, clients being refused."""
        return max(CONNECTIONS_MIN, min(TRANSIENT_CONNECTIONS_MAX, self.limit // 32))

    @property
    def clients(self) -> int:
        """The limit for client connections."""
        peers = min(PEER_CONNECTIONS_MAX, self.limit // 8)
        return max(CONNECTIONS_MIN, self.limit - RESERVED_FILES - peers - 3 * self.transient)


def descriptors_needed(clients: int) -> int:
    """Return the descriptor limit needed for this many clients plus the full reserve."""
    return clients + RESERVED_FILES + PEER_CONNECTIONS_MAX + 3 * TRANSIENT_CONNECTIONS_MAX


def raise_descriptor_limit() -> None:
    """Raise the soft limit to the hard limit, if the system allows it."""
    import resource

    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def descriptor_budget() -> DescriptorBudget:
    """Return the budget for this process's current descriptor limit."""
    import resource

    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return DescriptorBudget(sys.maxsize if soft == resource.RLIM_INFINITY else soft)
