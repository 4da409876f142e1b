"""Finds the registered consumers, and the owners of leases without a deadline, whose node is unreachable.

Other leases time out. These would stay until the node restarts or is declared dead, which takes minutes.
Those of a node that has exited end at the next check, before its clients have reconnected to another.
"""

from __future__ import annotations

from collections.abc import Callable

from node.delivery.lease_owners import NO_DEADLINE_MS, connection_of
from node.state.machine import PartitionState

SILENT_MS = 60_000
"""How long a node that has not exited may be silent. Its clients may still be connected. As in RabbitMQ."""
CHECK_MS = 2_000
"""Interval of checks while a node is unreachable. Longer than it takes a new lease to become durable."""


def has_owner_without_deadline(state: PartitionState) -> bool:
    """Return whether there is a lease without a deadline, or a registered consumer, which has none either."""
    return bool(state.usage.consumers or _lease_owners(state))


def _lease_owners(state: PartitionState) -> list[str]:
    found: list[str] = []
    for shared in state.shared.values():
        leases = shared.window.leases
        for owner in filter(connection_of, leases.connected()):
            for _, _, run in shared.window.runs_of_lease(leases.by_id[leases.lease_ids(owner, 1)[0]], 1):
                if run.until_ms - run.leased_ms >= NO_DEADLINE_MS:
                    found.append(owner)
    return found


class OrphanedLeases:
    """Tracks the unreachable nodes that hold leases of one partition, during one term."""

    __slots__ = ("_has_exited", "_is_up", "_since_ms", "_state", "next_ms")

    def __init__(
        self, state: PartitionState, is_up: Callable[[int], bool], has_exited: Callable[[int], bool]
    ) -> None:
        self._state = state
        self._is_up = is_up
        self._has_exited = has_exited
        self._since_ms: dict[int, int] = {}  # by node
        self.next_ms: int | None = None
        """The log time at which to call `check`."""

    def on_peer_down(self, now_ms: int) -> None:
        if self.next_ms is None:
            self.next_ms = now_ms + CHECK_MS

    def check(self, now_ms: int) -> list[str]:
        """Return the owners whose leases must be released now."""
        owners = _lease_owners(self._state)
        nodes = {owner: connection_of(owner)[0] for owner in [*owners, *self._state.usage.consumers]}
        down = {owner: node for owner, node in nodes.items() if not self._is_up(node)}
        self._since_ms = {node: self._since_ms.get(node, now_ms) for node in down.values()}
        self.next_ms = now_ms + CHECK_MS if down else None
        for consumer in sorted(down.keys() - owners):
            if any(shared.leased_by(consumer) for shared in self._state.shared.values()):
                del down[consumer]  # its leases time out first
        return [
            owner
            for owner, node in down.items()
            if self._has_exited(node) or now_ms - self._since_ms[node] >= SILENT_MS
        ]
