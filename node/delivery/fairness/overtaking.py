"""Limits the time that a fair queue spends on delivering records out of order.

In a fair queue, tenants take turns, so a quiet tenant's record may overtake older ones. Such a record needs its
own offset range in a lease, and often its own batch from disk. That costs up to a thousand times as much as
delivering the oldest record. Costs are estimated and not measured, to keep the simulator deterministic.
"""

from __future__ import annotations

from collections.abc import Callable

US_PER_MS = 100
"""The budget gains this many microseconds per millisecond, so overtaking may take a tenth of the time."""
BURST_US = 100_000
"""The most that the budget can save up."""
RANGE_US = 100
"""What one more range in a lease costs the replicas and the consumer."""

ReadCost = Callable[[int, set[int]], int]
"""Estimates the microseconds to read a record, given its offset and the batches that are already counted."""


class OvertakingBudget:
    """A token bucket of microseconds."""

    __slots__ = ("_credit_us", "_refilled_ms")

    def __init__(self) -> None:
        self._credit_us = BURST_US
        self._refilled_ms = 0

    def refill(self, now_ms: int) -> None:
        self._credit_us = min(BURST_US, self._credit_us + (now_ms - self._refilled_ms) * US_PER_MS)
        self._refilled_ms = now_ms

    def spend(self, cost_us: int, *, is_new_tenant: bool) -> bool:
        """Charge `cost_us`, or return False if the budget is used up.

        A new tenant, which had no backlog until now, may overdraw the budget. Busy tenants would otherwise delay
        its first records.
        """
        lowest_us = -BURST_US if is_new_tenant else 0
        if cost_us and self._credit_us <= lowest_us:
            return False
        self._credit_us -= cost_us
        return True
