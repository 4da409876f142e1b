"""What one run (node/state/commands/redis/runs.py) knows about its stream's IDs.

IDs are on disk, so the leader looks up those that the steps may need. Each is a fact that no step can change.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from operator import itemgetter

from node.state.redis.stream import StreamState

_TARGET = itemgetter(0)


class KnownIds:
    def __init__(self, entries: Iterable[Sequence[int]], boundaries: Iterable[Sequence[int]]) -> None:
        """`entries` has (ID, offset) pairs. `boundaries` has (target, offset) pairs, as `seek` returns them."""
        self.offsets = {entry_id: offset for entry_id, offset in entries}  # noqa: C416  # `dict` takes only tuples
        self._ids = {offset: entry_id for entry_id, offset in self.offsets.items()}
        self._boundaries = [(target, offset) for target, offset in boundaries]
        self._boundaries += [(entry_id + 1, offset + 1) for entry_id, offset in self.offsets.items()]
        self._boundaries.sort()

    def add(self, entry_id: int, offset: int) -> None:
        """Note the stream's new last entry."""
        self.offsets[entry_id] = offset
        self._ids[offset] = entry_id
        boundaries = self._boundaries
        while boundaries and boundaries[-1][0] > entry_id:  # they lay at the stream's former end
            boundaries.pop()
        boundaries.append((entry_id + 1, offset + 1))

    def seek(self, target: int) -> int:
        """Return an offset before which all entries have IDs below `target`.

        If the leader has looked the target up, all other entries have at least that ID.
        """
        at = bisect_right(self._boundaries, target, key=_TARGET)
        if not at:
            return 0
        _, offset = self._boundaries[at - 1]
        return offset

    def following(self, stream: StreamState, after_id: int, count: int, end: int) -> list[tuple[int, int]]:
        """Return (ID, offset) of the entries after an ID. It stops at an unknown one, and so never skips any."""
        found: list[tuple[int, int]] = []
        for first, last in stream.live(self.seek(after_id + 1), end):
            for offset in range(first, last + 1):
                if len(found) == count or offset not in self._ids:
                    return found
                found.append((self._ids[offset], offset))
        return found
