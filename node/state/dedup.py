"""Message deduplication: a message that repeats an id within the deduplication window is not delivered."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable

from replication.machine.interface import STEP_ITEMS, Steps
from replication.machine.snapshot_rows import pack_rows, unpack_rows

DEDUP_IDS_MAX = 500_000
"""Maximum ids per partition. Publishes with further ids are refused until old ones expire."""
FORGOTTEN_IDS = 10
"""Maximum ids expired per new id. This bounds the work after a pause in which all ids have expired."""

Known = tuple[str, int, int]
"""(deduplication id, offset, expiry in log time)."""


class DedupTable:
    """The replicated deduplication ids of one partition."""

    def __init__(self) -> None:
        self._known: dict[str, Known] = {}  # in insertion order
        # The same order, including superseded entries. The dict cannot serve as the FIFO, because finding its
        # first item gets slower as items are deleted from the front.
        self._order: deque[Known] = deque()

    def __len__(self) -> int:
        return len(self._known)

    def is_full(self, stamp_ms: int) -> bool:
        """Return whether the table is at its limit and its oldest id has not expired."""
        return len(self._known) >= DEDUP_IDS_MAX and self._order[0][2] > stamp_ms

    def record(self, name: str, offset: int, stamp_ms: int, until_ms: int) -> int | None:
        """Remember a stored record's id. Return the original's offset for a duplicate, otherwise None."""
        self.forget(stamp_ms)
        known = self._known.get(name)
        if known is not None and known[2] > stamp_ms:
            return known[1]
        self._known.pop(name, None)
        self._known[name] = known = name, offset, until_ms
        self._order.append(known)
        return None

    def forget(self, stamp_ms: int) -> None:
        """Remove a few expired ids, oldest first, stopping at the first unexpired one."""
        left, order = FORGOTTEN_IDS, self._order
        while left and order and order[0][2] <= stamp_ms:
            known = order.popleft()
            if self._known.get(known[0]) is known:  # otherwise the id has been reused
                del self._known[known[0]]
                left -= 1

    def snapshot(self) -> Steps[list[bytes]]:
        """Encode the current (id, offset, expiry) rows in insertion order, in steps."""
        return pack_rows(list(self._known.values()))

    @classmethod
    def restored(cls, snapshot: Iterable[bytes]) -> Steps[DedupTable]:
        table = cls()
        for number, (name, offset, until_ms) in enumerate(unpack_rows(snapshot)):
            table._known[name] = known = name, offset, until_ms
            table._order.append(known)
            if number % STEP_ITEMS == 0:
                yield
        return table
