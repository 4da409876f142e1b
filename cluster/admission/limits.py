"""Inputs to admission control: partition limits and node resource pressure."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, NamedTuple

from cluster.admission.input_budget import InputBudget
from cluster.admission.limit_log import LimitCounts
from cluster.admission.wait_budget import NODE_WAITING_BYTES, WaitBudget
from cluster.model.topic_settings import Overflow

IN_FLIGHT_BYTES = 8 * 1_048_576
"""Default limit on uncommitted publish bytes per partition."""
IN_FLIGHT_PUBLISHES = 1_024
"""Default limit on uncommitted publishes per partition."""
NODE_IN_FLIGHT_BYTES = 64 * 1_048_576
"""Limit on uncommitted publish bytes per node."""
MEMORY_TIGHT_PERCENT = 80
"""In-flight limits shrink once a node uses more than this percentage of its memory limit."""
MEMORY_CAP_DIVISOR = 8
"""Memory pressure divides an in-flight limit by at most this factor."""

Storage = Literal["none", "busy", "low", "critical"]


class NodePressure:
    """Resource pressure shared by all partitions of a node.

    The node updates `storage` ("busy" when flushing lags, "low" or "critical" when space is short) and
    `memory_percent` (usage relative to the watermark). Admission updates the totals.
    """

    __slots__ = (
        "in_flight_bytes",
        "in_flight_bytes_max",
        "input",
        "limits_reached",
        "memory_percent",
        "peer_disk_pressure",
        "refused",
        "storage",
        "transferring",
        "wait_budget",
    )

    def __init__(
        self, in_flight_bytes_max: int = NODE_IN_FLIGHT_BYTES, waiting_bytes_max: int = NODE_WAITING_BYTES
    ) -> None:
        self.storage: Storage = "none"
        self.memory_percent = 0
        self.peer_disk_pressure: dict[int, Storage] = {}
        """Disk pressure of the other nodes that are short of space."""
        self.transferring: dict[int, None] = {}
        """Raft groups whose leadership is moving from this node to one with more disk space."""
        self.in_flight_bytes = 0
        """Uncommitted publish bytes across all partitions of this node."""
        self.in_flight_bytes_max = in_flight_bytes_max
        self.wait_budget = WaitBudget(waiting_bytes_max)
        self.refused: dict[str, int] = {}
        """Count of refused publishes by reason."""
        self.input = InputBudget()
        self.limits_reached = LimitCounts()

    @property
    def request_memory_bytes(self) -> int:
        """Estimate the memory that is freed once all requests are answered. One may be held in two copies."""
        admitted_bytes = self.in_flight_bytes + self.wait_budget.size_bytes  # includes SDK clients and other nodes
        return 2 * max(self.input.held_bytes, admitted_bytes) + self.input.unparsed_bytes

    def effective_limit(self, cap: int) -> int:
        """Scale a limit down when memory use exceeds MEMORY_TIGHT_PERCENT, but never to zero."""
        if self.memory_percent <= MEMORY_TIGHT_PERCENT:
            return cap
        scaled = cap * (100 - self.memory_percent) // (100 - MEMORY_TIGHT_PERCENT)
        return max(scaled, cap // MEMORY_CAP_DIVISOR, 1)


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionLimits:
    """Admission limits of one partition. None means unlimited."""

    in_flight_bytes: int = IN_FLIGHT_BYTES
    in_flight_publishes: int = IN_FLIGHT_PUBLISHES
    backlog_records: int | None = None
    backlog_bytes: int | None = None
    records_per_s: int | None = None
    bytes_per_s: int | None = None
    overflow: Overflow = "refuse"

    @property
    def evicts(self) -> bool:
        """Whether the overflow policy evicts old records from a full backlog."""
        return self.overflow in ("drop-oldest", "dead-letter")


class Backlog(NamedTuple):
    """Committed records that are not acknowledged yet, as of the last applied entry."""

    records: int
    size_bytes: int


NO_BACKLOG = Backlog(0, 0)
"""Placeholder for partitions that have no backlog limit and so do not measure the backlog."""
