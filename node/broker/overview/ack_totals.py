"""Running totals of the records that consumers acknowledged or committed, for rates."""

from __future__ import annotations

from collections.abc import Hashable


class AckTotals:
    """Adds up the growth of counts between overviews. Replicas count acks from their own start, so they differ."""

    def __init__(self) -> None:
        self._before: dict[Hashable, tuple[int, int, int]] = {}
        """The term, count and total of each key."""
        self._latest: dict[Hashable, tuple[int, int, int]] = {}

    def advance(self, key: Hashable, count: int, *, term: int = 0, floor: int = 0) -> int:
        """Return a key's total. Only counts of one term are compared. Growth up to `floor` is ignored."""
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
