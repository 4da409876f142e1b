"""Accounting of a partition's in-flight publishes: proposed but not yet committed."""

from __future__ import annotations

from cluster.admission.limits import NodePressure, PartitionLimits
from cluster.admission.outcomes import Permit, Reason


class InFlight:
    """Tracks a partition's uncommitted publishes and their total size. Each publish holds one Permit.

    A publish larger than `limits.in_flight_bytes` is admitted only when nothing else is in flight, and counts as
    exactly that many bytes.
    """

    __slots__ = (
        "_limits",
        "_next_number",
        "_node",
        "_permits",
        "charged_bytes",
        "pending_bytes",
        "pending_records",
    )

    def __init__(self, limits: PartitionLimits, node: NodePressure) -> None:
        self._limits = limits
        self._node = node
        # Keyed by permit number, in admission order.
        self._permits: dict[int, Permit] = {}
        self._next_number = 1
        self.charged_bytes = 0
        self.pending_records = 0
        """Records that in-flight publishes will add to the backlog, minus those they will evict."""
        self.pending_bytes = 0

    def set_limits(self, limits: PartitionLimits) -> None:
        """Change the limits. Publishes already in flight continue even if they exceed the new limits."""
        self._limits = limits

    def __len__(self) -> int:
        return len(self._permits)

    def blocks(self, size_bytes: int) -> Reason | None:
        """Return the limit that blocks a publish of this size, or None if the publish fits."""
        node, limits = self._node, self._limits
        if len(self._permits) >= limits.in_flight_publishes or (
            self.charged_bytes and self.charged_bytes + size_bytes > node.effective_limit(limits.in_flight_bytes)
        ):
            return "in_flight"
        node_bytes = node.in_flight_bytes
        if node_bytes and node_bytes + size_bytes > node.effective_limit(node.in_flight_bytes_max):
            return "node_in_flight"
        return None

    def admit(self, records: int, size_bytes: int, evict_records: int, evict_bytes: int) -> Permit:
        """Reserve in-flight capacity for a publish. Call only after `blocks` has returned None."""
        charged_bytes = min(size_bytes, self._limits.in_flight_bytes)
        node_bytes = min(size_bytes, self._node.in_flight_bytes_max)
        permit = Permit(
            self._next_number, records, size_bytes, charged_bytes, node_bytes, evict_records, evict_bytes
        )
        self._permits[self._next_number] = permit
        self._next_number += 1
        self.charged_bytes += charged_bytes
        self._node.in_flight_bytes += node_bytes
        self.pending_records += records - evict_records
        self.pending_bytes += size_bytes - evict_bytes
        assert self.charged_bytes <= self._limits.in_flight_bytes, "partition in-flight limit exceeded"
        assert self._node.in_flight_bytes <= self._node.in_flight_bytes_max, "node in-flight limit exceeded"
        return permit

    def release(self, permit: Permit) -> None:
        assert permit.held, "permit released twice"
        permit.held = False
        del self._permits[permit.number]
        if not self._permits:
            self._permits.clear()  # an emptied dict keeps its table
        self.charged_bytes -= permit.charged_bytes
        self._node.in_flight_bytes -= permit.node_bytes
        self.pending_records -= permit.records - permit.evict_records
        self.pending_bytes -= permit.size_bytes - permit.evict_bytes
        assert self.charged_bytes >= 0, "partition in-flight bytes are negative"
        assert self._node.in_flight_bytes >= 0, "node in-flight bytes are negative"

    def all(self) -> list[Permit]:
        return list(self._permits.values())
