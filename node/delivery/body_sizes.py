"""The body sizes of a queue's unsettled records, for a limit on the bytes of its ready messages."""

from __future__ import annotations

from node.structures.run_map import RunMap


class BodySizes:
    """Sizes by offset. A record without an entry counts as empty."""

    __slots__ = ("largest_bytes", "records", "runs", "total_bytes")

    def __init__(self) -> None:
        self.runs: RunMap[int] = RunMap()
        self.records = 0
        self.total_bytes = 0
        self.largest_bytes = 0
        """An upper bound on the largest size. It is only reset once all records have been removed."""

    def add(self, first: int, last: int, size_bytes: int) -> None:
        """Set the size of each record in first..last to `size_bytes`. They must not have a size yet."""
        self.runs.assign(first, last, size_bytes)
        if not self.records:
            self.largest_bytes = 0
        self.largest_bytes = max(self.largest_bytes, size_bytes)
        self.records += last - first + 1
        self.total_bytes += (last - first + 1) * size_bytes

    def remove(self, first: int, last: int) -> None:
        removed = self.runs.within(first, last)
        for low, high, size_bytes in removed:
            self.records -= high - low + 1
            self.total_bytes -= (high - low + 1) * size_bytes
        if removed:
            self.runs.assign(first, last, None)

    def bytes_within(self, first: int, last: int) -> int:
        return sum([(high - low + 1) * size_bytes for low, high, size_bytes in self.runs.within(first, last)])
