"""Node-wide limits on publishes waiting for admission.

A full partition must not block other partitions, or acknowledgements on the same connection. Waiting publishes may
therefore use only part of the request capacity of a peer link or client connection. Indefinite waits (backlog,
rate, memory) get half of the node and link budgets, which reserves the rest for short waits.
"""

from __future__ import annotations

from typing import TypeVar

from cluster.admission.fair_queue import Waiter
from cluster.admission.outcomes import Reason

K = TypeVar("K")

NODE_WAITING_BYTES = 64 * 1_048_576
"""Maximum waiting bytes across all partitions of a node."""
PEER_WAITING_PUBLISHES_MAX = 2_048
"""Maximum waiting publishes forwarded by one peer: half of the requests its connection allows at once."""
PEER_WAITING_BYTES_MAX = 32 * 1_048_576
"""Maximum waiting bytes forwarded by one peer."""
LONG_WAITS_DIVISOR = 2
"""Divides the node and peer limits for publishes that may wait long, such as on a full backlog."""
CLIENT_PUBLISHES_MAX = 256
"""A client with this many waiting publishes cannot queue one that may wait long, such as on a full backlog."""
CLIENT_BYTES_MAX = 2 * 1_048_576
"""Limit on a client's waiting bytes, applied to publishes that may wait long, such as on a full backlog."""


class Usage:
    """The waiting publishes and bytes of one client or peer."""

    __slots__ = ("publishes", "size_bytes")

    def __init__(self) -> None:
        self.publishes = 0
        self.size_bytes = 0


class WaitBudget:
    """Limits the publishes that wait for admission on a node: in total, per client and per forwarding peer."""

    __slots__ = ("bytes_max", "clients", "nodes", "size_bytes")

    def __init__(self, bytes_max: int = NODE_WAITING_BYTES) -> None:
        self.bytes_max = bytes_max
        self.size_bytes = 0
        """Waiting bytes across all partitions."""
        self.nodes: dict[int, Usage] = {}
        """Count and size of waiting publishes, by the id of the node that forwarded them."""
        self.clients: dict[str, Usage] = {}
        """Count and size of waiting publishes, by client."""

    def refusal_reason(self, waiter: Waiter, *, long: bool) -> Reason | None:
        """Return the limit that keeps a publish from queueing, or None. `long` waits get stricter limits."""
        size_bytes = waiter.size_bytes
        divisor = LONG_WAITS_DIVISOR if long else 1
        if self.size_bytes and self.size_bytes + size_bytes > self.bytes_max // divisor:
            return "node_queue"
        node = self.nodes.get(waiter.via_node)
        if node is not None and _is_full(
            node, size_bytes, PEER_WAITING_PUBLISHES_MAX // divisor, PEER_WAITING_BYTES_MAX // divisor
        ):
            return "link_queue"
        client = self.clients.get(waiter.owner) if long else None
        if client is not None and _is_full(client, size_bytes, CLIENT_PUBLISHES_MAX, CLIENT_BYTES_MAX):
            return "client_queue"
        return None

    def charge(self, waiter: Waiter) -> None:
        self.size_bytes += waiter.size_bytes
        usages = [self.clients.setdefault(waiter.owner, Usage())]
        if waiter.via_node:
            usages.append(self.nodes.setdefault(waiter.via_node, Usage()))
        for usage in usages:
            usage.publishes += 1
            usage.size_bytes += waiter.size_bytes

    def refund(self, waiter: Waiter) -> None:
        self.size_bytes -= waiter.size_bytes
        _subtract(self.clients, waiter.owner, waiter.size_bytes)
        if waiter.via_node:
            _subtract(self.nodes, waiter.via_node, waiter.size_bytes)


def _is_full(usage: Usage, size_bytes: int, publishes_max: int, bytes_max: int) -> bool:
    return usage.publishes >= publishes_max or usage.size_bytes + size_bytes > bytes_max


def _subtract(usages: dict[K, Usage], key: K, size_bytes: int) -> None:
    usage = usages[key]
    usage.publishes -= 1
    usage.size_bytes -= size_bytes
    if not usage.publishes:
        assert usage.size_bytes == 0, "waiting bytes without a waiting publish"
        del usages[key]
