"""Routing decisions for `node.routing`: choosing a partition and finding its leader."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from plait.common import backoff
from plait.wire.partitioning import partition_for_key
from replication.runtime.environment import Buffer

STICKY_BYTES = 65_536
"""Bytes of keyless publishes sent to one partition before switching to the next (KIP-794)."""


class PartitionChooser:
    """Sticky partitioner for publishes that do not specify a partition.

    A key always maps to the same partition. Keyless publishes stay on one partition for STICKY_BYTES, so that
    batches grow. A retried publish must keep its original partition.
    """

    __slots__ = ("_current", "_sent_bytes", "partitions")

    def __init__(self, partitions: int, start: int = 0) -> None:
        """`start` is the first partition for keyless publishes. Nodes use different values to spread load."""
        assert partitions > 0, "a topic without partitions"
        self.partitions = partitions
        self._current = start % partitions
        self._sent_bytes = 0

    def choose(self, key: Buffer | None, size_bytes: int) -> int:
        if key is not None:
            return partition_for_key(key, self.partitions)
        if self._sent_bytes >= STICKY_BYTES:
            self._current = (self._current + 1) % self.partitions
            self._sent_bytes = 0
        self._sent_bytes += size_bytes
        return self._current


class Leader(Struct, frozen=True):
    """The last known leader of a Raft group."""

    node_id: int
    term: int


class LeaderTable:
    """Cache of Raft group leaders. Updates from older terms are ignored."""

    __slots__ = ("_leaders", "_terms")

    def __init__(self) -> None:
        self._leaders: dict[int, Leader] = {}
        # The highest term seen. Kept after a leader is lost, so that a stale hint cannot restore it.
        self._terms: dict[int, int] = {}

    def leader(self, group: int) -> Leader | None:
        return self._leaders.get(group)

    def record_hint(self, group: int, leader: Leader) -> bool:
        """Cache a second-hand report of a group's leader. Return False if its term is not newer than ours."""
        if leader.term <= self._terms.get(group, -1):
            return False
        self._leaders[group] = leader
        self._terms[group] = leader.term
        return True

    def confirm(self, group: int, node_id: int, term: int) -> None:
        """Record that a node responded as leader, which overrides hints for the same term."""
        if term >= self._terms.get(group, -1):
            self._leaders[group] = Leader(node_id, term)
            self._terms[group] = term

    def assume(self, group: int, node_id: int) -> None:
        """Record that a node served a request, unless a leader is known. Any later term overrides it."""
        if group not in self._leaders:
            self._leaders[group] = Leader(node_id, self._terms.get(group, 0))

    def invalidate(self, group: int, term: int) -> None:
        """Invalidate the cached leader, unless it belongs to a later term."""
        if term >= self._terms.get(group, -1):
            self._terms[group] = term
            self._leaders.pop(group, None)

    def forget(self, group: int) -> None:
        self._leaders.pop(group, None)
        self._terms.pop(group, None)


BACKOFF_MS_MIN = 10
"""First delay after all replicas were tried without finding the leader. Doubles each time."""
BACKOFF_MS_MAX = 200
"""Maximum delay before a leader search tries all replicas again."""
SEARCH_MS = 5_000
"""How long to search for a leader before failing the client's request."""


class TryNode(Struct, frozen=True):
    """The search should try this node next."""

    node: int


class Wait(Struct, frozen=True):
    """The search has tried all nodes and should wait before the next round."""

    backoff_ms: int


class LeaderSearch:
    """Chooses which node to try next when looking for a Raft group's leader.

    Each round tries the hinted leader and then the replicas, each at most once, so circular hints terminate.
    Rounds are separated by exponential backoff.
    """

    __slots__ = ("_delays_ms", "_tried")

    def __init__(self) -> None:
        self._tried: dict[int, None] = {}
        self._delays_ms: backoff.Backoff[int] | None = None  # created late, since most searches end in one round

    def next(self, leader: int, replicas: Sequence[int]) -> TryNode | Wait:
        """Return the next step, given the hinted leader (0 if unknown) and the nodes that have replicas."""
        for node in (leader, *replicas):
            if node and node not in self._tried:
                self._tried[node] = None
                return TryNode(node)
        self._tried.clear()
        if self._delays_ms is None:
            self._delays_ms = backoff.Backoff(BACKOFF_MS_MIN, BACKOFF_MS_MAX)
        return Wait(self._delays_ms.next())

    def allow_retry(self, node: int) -> None:
        """Allow a node to be tried again in this round, because newer information about it has arrived."""
        self._tried.pop(node, None)
