"""Running totals of the records that consumers acknowledged or committed, for rates."""

from __future__ import annotations

from collections.abc import Hashable


class AckTotals:
    """Turns the counts that partition leaders report into totals that only grow.

    An *overview* is one collection of the counts of all partitions. Each replica counts acks from its own start,
    so a count jumps when the leader changes. A total therefore adds up only the growth from one overview to the
    next within one Raft term.
    """

    def __init__(self) -> None:
        self._before: dict[Hashable, tuple[int, int, int]] = {}
        """The (term, count, total) of each key in earlier overviews. `_latest` has those of the current one."""
        self._latest: dict[Hashable, tuple[int, int, int]] = {}

    def advance(self, key: Hashable, count: int, *, term: int = 0, floor: int = 0) -> int:
        """Record a key's count, and return its total. A key stands for one subscription in one partition.

        For a consumer group, `count` is its committed offset and `floor` the partition's start offset. The next
        growth is measured from at least there, so that records which retention removed do not count as read.
        """
        # A new key's total starts at its count.
        last_term, last_count, total = self._before.get(key, (term, count, count))
        if term == last_term:
            total += max(0, count - last_count)
        self._latest[key] = term, max(count, floor), total
        return total

    def end_overview(self, *, is_complete: bool) -> None:
        """Forget the keys that a complete overview did not have."""
        if is_complete:
            self._before = self._latest
        else:
            self._before |= self._latest
        self._latest = {}
