"""Selects the records to lease next: highest priority first, then lowest offset.

The replicated state knows nothing of a selection until its lease is applied, so the leader reserves the records in
the meantime to avoid selecting them twice. A double selection would be wasteful but safe, because
`SharedSubscription.lease` skips records that are already leased.
"""

from __future__ import annotations

from collections.abc import Iterable

from node.delivery.subscription import SharedSubscription
from node.dispatch.command_chunks import ENTRY_RANGES_MAX
from node.structures.ranges import Range


class LeaseChooser:
    """Selects and reserves one subscription's records. A subscription has at most one selector at a time."""

    __slots__ = ("_shared",)

    def __init__(self, shared: SharedSubscription) -> None:
        self._shared = shared
        self.reset()

    @property
    def promised_count(self) -> int:
        """The number of reserved records."""
        return self._shared.window.promised.count

    def reset(self) -> None:
        """Release all reservations, because leadership changed and pending proposals will not report back."""
        self.release(list(self._shared.window.promised))  # avoids scanning the whole backlog

    def available(self, next_offset: int) -> int:
        """Return how many records below `next_offset` can be selected now."""
        shared = self._shared
        next_offset = min(next_offset, shared.window.until)
        promised = sum(last - first + 1 for first, last in shared.window.promised.ranges_from(shared.window.end))
        undelivered = max(0, next_offset - shared.window.end - promised)
        return shared.window.ready.count + min(undelivered, self._room())

    def choose(self, limit: int, next_offset: int, ranges_max: int = ENTRY_RANGES_MAX) -> list[Range]:
        """Reserve up to `limit` records below `next_offset`, as at most `ranges_max` normalized ranges.

        Only records of the highest available priority are selected, lowest offsets first. `next_offset` may
        include uncommitted batches, because the lease follows them in the log.
        """
        shared = self._shared
        next_offset = min(next_offset, shared.window.until)
        plain = shared.window.ready.is_plain
        chosen = shared.window.ready.take(limit, ranges_max)
        if not plain:
            return self._promise(chosen, ranges_max)
        left = min(limit - sum(last - first + 1 for first, last in chosen), self._room())
        at = shared.window.end
        while left > 0 and at < next_offset and len(chosen) < ranges_max:
            taken = next(shared.window.promised.ranges_from(at), (next_offset, next_offset))
            last = min(taken[0], next_offset, at + left) - 1
            if at <= last:
                left -= last - at + 1
                if chosen and chosen[-1][1] + 1 == at:
                    chosen[-1] = (chosen[-1][0], last)
                else:
                    chosen.append((at, last))
            at = taken[1] + 1
        return self._promise(chosen, ranges_max)

    def _promise(self, chosen: list[Range], most: int) -> list[Range]:
        chosen = self._bearable(chosen, most)
        for first, last in chosen:
            self._shared.window.promised.add(first, last)
        return chosen

    def release(self, ranges: Iterable[Range], *, all_leased: bool = False) -> None:
        """End a reservation after its lease was applied or failed, making unleased records available again.

        `all_leased` skips the search for unleased records. Releasing unreserved ranges is harmless.
        """
        shared = self._shared
        for first, last in ranges:
            shared.window.promised.remove(first, last)
            if first < shared.window.end and not all_leased:
                shared.window.offer(first, last)

    def _bearable(self, chosen: list[Range], most: int) -> list[Range]:
        """Return the prefix of `chosen` that costs about `budget` to lease, and put the rest back."""
        shared = self._shared
        for place, (first, last) in enumerate(chosen):
            cost = shared.costs(first, last) + (shared.gaps.pieces(first, last) if shared.gaps else 0)
            if cost > most and (until := self._stretch(first, max(1, most))) <= last:
                for rest in [(until, last), *chosen[place + 1 :]]:
                    shared.window.put_back(*rest)
                return [*chosen[:place], (first, until - 1)]
            most = max(0, most - cost)
        return chosen

    def _stretch(self, first: int, most: int) -> int:
        until = self._shared.stretch(first, most)
        return min(until, self._shared.gaps.stretch(first, most)) if self._shared.gaps else until

    def _room(self) -> int:
        """Return how many undelivered records fit in the in-flight window once all reservations are leased."""
        shared = self._shared
        if shared.window.range_room <= len(shared.window.promised):
            return 0
        return max(0, shared.window.room - shared.window.promised.count)
