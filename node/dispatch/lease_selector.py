"""What the leader leases next: the lowest records that nobody has and nobody was promised.

    returned ──choose──> promised ──(the lease is applied, or given up)──release──> leased, or returned again
    undelivered ─^

Soft state of the leader. Between the choice and its commit the replicated state knows nothing of it; the chooser
makes sure that nothing is chosen twice meanwhile. (It would do no harm: `SharedSubscription.lease` skips what is
taken.)
"""

from __future__ import annotations

from collections.abc import Iterable

from node.delivery.subscription import SharedSubscription
from node.dispatch.command_chunks import ENTRY_RANGES_MAX
from node.structures.ranges import Range


class LeaseChooser:
    """Chooses for one subscription, of which there is one chooser at a time."""

    __slots__ = ("_shared",)

    def __init__(self, shared: SharedSubscription) -> None:
        self._shared = shared
        self.reset()

    @property
    def promised_count(self) -> int:
        """Records that are chosen and not released."""
        return self._shared.window.promised.count

    def reset(self) -> None:
        """Nothing is promised any more: the role changed, and no proposal of before will be heard of."""
        self.release(list(self._shared.window.promised))  # not all that waits is looked at: it may be millions

    def available(self, next_offset: int) -> int:
        """How many records below `next_offset` could be chosen now."""
        shared = self._shared
        next_offset = min(next_offset, shared.window.until)
        promised = sum(last - first + 1 for first, last in shared.window.promised.ranges_from(shared.window.end))
        undelivered = max(0, next_offset - shared.window.end - promised)
        return shared.window.ready.count + min(undelivered, self._room())

    def choose(self, limit: int, next_offset: int, ranges_max: int = ENTRY_RANGES_MAX) -> list[Range]:
        """Promise records that are available below `next_offset`, at most `limit` in so many ranges: tidy. Those
        of the highest priority, and no others; of these the lowest.

        `next_offset` may count batches that are proposed and not committed, as the lease goes behind them.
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
        """A choice was applied, or will never be: what it left returned can be chosen again. `all_leased`: that is
        nothing.

        May be said of ranges that are not promised (any more): then it changes nothing.
        """
        shared = self._shared
        for first, last in ranges:
            shared.window.promised.remove(first, last)
            if first < shared.window.end and not all_leased:
                shared.window.offer(first, last)

    def _bearable(self, chosen: list[Range], most: int) -> list[Range]:
        """As much of it as costs about `most` to lease."""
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
        """Undelivered records that the window will have room for when everything promised is leased."""
        shared = self._shared
        if shared.window.range_room <= len(shared.window.promised):
            return 0
        return max(0, shared.window.room - shared.window.promised.count)
