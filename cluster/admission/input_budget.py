"""Bounds the requests that a node's connections hold together, as a share of its memory limit.

Each connection also has a limit of its own, but many connections can fill a small node's memory within a second.
"""

from __future__ import annotations

HELD_SHARE = 8
"""The held requests may take the memory limit divided by this."""
TRANSACTION_SHARE = 4
"""A protocol's open transactions may take the memory limit divided by this."""
LARGE_TRANSACTION_BYTES = 1024 * 1024
"""When transactions have used up their share, only those above this size are refused."""
CONNECTION_BYTES_MIN = 64 * 1024
"""A connection that holds no more than this keeps reading, so that each one makes progress."""


class InputBudget:
    __slots__ = ("held_bytes", "memory_bytes_max", "transaction_bytes", "unparsed_bytes")

    def __init__(self) -> None:
        self.memory_bytes_max = 0
        """The node's memory limit, or 0 if it is unknown."""
        self.held_bytes = 0
        """Requests that are parsed and not answered."""
        self.transaction_bytes = 0
        """Messages in AMQP transactions that are open or committing."""
        self.unparsed_bytes = 0
        """Input that was read ahead."""

    def share(self, divisor: int, size_bytes_max: int) -> int:
        """Return a fraction of the memory limit, but at most `size_bytes_max`."""
        share_bytes = self.memory_bytes_max // divisor
        if not share_bytes:  # the memory limit is unknown
            return size_bytes_max
        return min(share_bytes, size_bytes_max)


class HeldInput:
    """One connection's part of the budget."""

    __slots__ = ("_budget", "_size_bytes", "size_bytes_max")

    def __init__(self, budget: InputBudget, size_bytes_max: int) -> None:
        self._budget = budget
        self._size_bytes = 0
        self.size_bytes_max = size_bytes_max

    def update(self, size_bytes: int) -> bool:
        """Record what the connection holds now, and return whether it must stop reading.

        A connection that closes must call this with 0.
        """
        budget = self._budget
        budget.held_bytes += size_bytes - self._size_bytes
        self._size_bytes = size_bytes
        if size_bytes <= CONNECTION_BYTES_MIN:
            return False
        if size_bytes > self.size_bytes_max:
            return True
        has_memory_limit = budget.memory_bytes_max > 0
        return has_memory_limit and budget.held_bytes * HELD_SHARE > budget.memory_bytes_max
