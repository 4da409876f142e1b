"""Deduplication ids that a queue's partition remembers: a message that names one of them again is not delivered.

id ──first time──> remembered with its offset until its window is over ──again meanwhile──> the first one's offset
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable

from replication.machine.interface import STEP_ITEMS, Steps
from replication.machine.snapshot_rows import pack_rows, unpack_rows

DEDUP_IDS_MAX = 500_000
"""Ids that one partition remembers; a publish that names one more is refused until windows are over."""
FORGOTTEN_IDS = 10
"""Ids that are forgotten for each new one, at the most: after a pause the windows of all may be over."""

Known = tuple[str, int, int]
"""(id, offset, until when)."""


class DedupTable:
    """Replicated state of one partition."""

    def __init__(self) -> None:
        self._known: dict[str, Known] = {}  # in the order of storing
        # Likewise, and some that were named again since: a dict that loses its first items takes ever longer to
        # say which is the first.
        self._order: deque[Known] = deque()

    def __len__(self) -> int:
        return len(self._known)

    def is_full(self, stamp_ms: int) -> bool:
        """It takes no more ids at that time. Those whose windows are over make place for the next one."""
        return len(self._known) >= DEDUP_IDS_MAX and self._order[0][2] > stamp_ms

    def record(self, name: str, offset: int, stamp_ms: int, until_ms: int) -> int | None:
        """A record that names this id is stored: the offset of an earlier one that did; None: it is the first."""
        self.forget(stamp_ms)
        known = self._known.get(name)
        if known is not None and known[2] > stamp_ms:
            return known[1]
        self._known.pop(name, None)
        self._known[name] = known = name, offset, until_ms
        self._order.append(known)
        return None

    def forget(self, stamp_ms: int) -> None:
        """Ids whose windows are over are forgotten, the oldest first, as far as they are in order: a few."""
        left, order = FORGOTTEN_IDS, self._order
        while left and order and order[0][2] <= stamp_ms:
            known = order.popleft()
            if self._known.get(known[0]) is known:  # else it was named again
                del self._known[known[0]]
                left -= 1

    def snapshot(self) -> Steps[list[bytes]]:
        """Canonical, as of now: rows of id, offset, until when. The order of storing is part of it."""
        return pack_rows(list(self._known.values()))

    @classmethod
    def restored(cls, snapshot: Iterable[bytes]) -> Steps[DedupTable]:
        """What `snapshot` described."""
        table = cls()
        for number, (name, offset, until_ms) in enumerate(unpack_rows(snapshot)):
            table._known[name] = known = name, offset, until_ms
            table._order.append(known)
            if number % STEP_ITEMS == 0:
                yield
        return table
