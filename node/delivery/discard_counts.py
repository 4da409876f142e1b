"""Count the records that leave a queue or shared subscription without an ack, by reason. Pure.

A command adds what it discards to its subscription's `dropped_now`; the partition state collects those counts
after each log entry. Records that reach a dead-letter queue are not discarded.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import TYPE_CHECKING

from node.delivery import record_state

if TYPE_CHECKING:
    from node.delivery.subscription import SharedSubscription

OVERFLOW = record_state.REASONS[record_state.OVERFLOW]
PURGED = "purged"
RETENTION = "retention"
SEEK = "seek"
COMPACTED = "compacted"
UNDECODABLE = "undecodable"
DEAD_LETTER_CYCLE = "dead-letter-cycle"
DEAD_LETTER_UNSET = "dead-letter-unset"
DEAD_LETTER_UNROUTABLE = "dead-letter-unroutable"
DELETED = "deleted"
DAMAGED = "damaged"
CANCELLED = record_state.CANCELLED_REASON
DISCARD_REASONS = (
    *record_state.REASONS.values(),
    *(PURGED, RETENTION, SEEK, COMPACTED, UNDECODABLE, DEAD_LETTER_CYCLE, DEAD_LETTER_UNSET, DELETED),
    DEAD_LETTER_UNROUTABLE,
    DAMAGED,
    CANCELLED,
)
"""Snapshots, `describe` and metric labels all use these strings, so they never change."""
_BY_CLIENTS = (
    PURGED,
    CANCELLED,
    record_state.REASONS[record_state.REJECTED],
    record_state.REASONS[record_state.DELIVERIES],
)


class DiscardCounts:
    """One partition's counts of records discarded without an ack, by subscription and reason."""

    __slots__ = ("_totals", "node_totals", "unreported")

    def __init__(self, snapshot: Mapping[str, Mapping[str, int]]) -> None:
        self._totals = {name: Counter(counts) for name, counts in snapshot.items()}
        self.node_totals: dict[int, tuple[int, int]] = {}
        """By node, its newest incarnation that dropped refused messages, and how many of those are counted."""
        self.unreported: Counter[tuple[str, str]] = Counter()
        """Records by (subscription, reason) that are not in the metrics and the log yet. Not replicated."""

    def collect(self, subscriptions: Mapping[str, SharedSubscription], *, replicated: bool) -> None:
        """Take the counts of the entry just applied.

        Replay only: `replicated` is False for an entry from before feature level 6. The nodes that applied it then
        counted nothing, so adding it to the totals would make replicas differ.
        """
        for name, shared in subscriptions.items():
            while shared.dropped_now:
                reason, records = shared.dropped_now.popitem()
                if records:
                    self.unreported[name, reason] += records
                    if replicated:
                        self._totals.setdefault(name, Counter())[reason] += records

    def count_unasked(self, name: str) -> int:
        """Return how many records a subscription has discarded, other than by a client's purge or failures."""
        totals = self._totals.get(name, Counter())
        return totals.total() - sum(totals[reason] for reason in _BY_CLIENTS)

    def raise_to(self, name: str, reason: str, records: int) -> None:
        """Raise a subscription's total for a reason to at least `records`."""
        if records > self._totals.get(name, Counter())[reason]:
            self._totals.setdefault(name, Counter())[reason] = records

    def delete(self, name: str, shared: SharedSubscription, next_offset: int) -> None:
        """Count a deleted subscription's backlog as discarded, and forget its totals."""
        shared.dropped_now[DELETED] += shared.backlog_records(next_offset)
        self.collect({name: shared}, replicated=True)
        self._totals.pop(name, None)

    def snapshot(self) -> dict[str, dict[str, int]]:
        """Return the totals by subscription and reason, in canonical order."""
        return {name: dict(sorted(self._totals[name].items())) for name in sorted(self._totals)}


def skipped_by_seek(shared: SharedSubscription, offset: int) -> int:
    """Count the unsettled records that a seek to `offset` discards. Pending dead letters are not discarded."""
    runs = shared.window.runs(0, offset - 1) if offset else []
    pending = record_state.DEAD_LETTER_PENDING
    delivered = sum(last - first + 1 for first, last, state in runs if state.kind != pending)
    return delivered + max(0, offset - shared.window.end)
