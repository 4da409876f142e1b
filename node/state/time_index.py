"""A sparse index of bounded size that relates a partition's offsets, bytes and times.

Each point lies between two batches and holds the offset, cumulative bytes, log time and highest record timestamp
so far. Without reading the log, the index estimates its size, and gives conservative offsets for retention and for
starting a timestamp search.

Every batch adds a point. When the index is full, points whose neighbours are close in bytes, time and offset are
removed, so the rest cover the whole log under any traffic pattern. The index is deterministic.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from itertools import accumulate
from typing import Any

from replication.machine.interface import NewerVersion

POINTS_MAX = 1_024
"""Maximum points per partition. Each takes 32 bytes."""
INTERVALS = POINTS_MAX // 12
"""Downsampling keeps a point if its neighbours are more than 1/INTERVALS of the log apart in bytes, time or
offsets. This leaves at most about 6 * INTERVALS points.
"""

SNAPSHOT_FORMAT = 1
"""First element of a snapshot."""

_NO_TIME = -(1 << 63)


class TimeIndex:
    __slots__ = ("_bytes", "_log_times", "_offsets", "_timestamps", "start_offset")

    def __init__(self, start_offset: int = 0) -> None:
        self.start_offset = start_offset
        # Parallel, non-decreasing arrays. The first point is at or before start_offset, the last at the log end.
        self._offsets = array("q", (start_offset,))
        self._bytes = array("q", (0,))
        self._log_times = array("q", (_NO_TIME,))
        self._timestamps = array("q", (_NO_TIME,))

    def __len__(self) -> int:
        return len(self._offsets)

    @property
    def next_offset(self) -> int:
        """The offset after the last indexed record."""
        return self._offsets[-1]

    @property
    def live_bytes(self) -> int:
        """The estimated size of the log from `start_offset` to its end."""
        return self._bytes[-1] - self._bytes_before(self.start_offset)

    @property
    def max_timestamp_ms(self) -> int:
        """The highest record timestamp ever indexed. That record may have been removed since."""
        return self._timestamps[-1]

    def bytes_between(self, first: int, end: int) -> int:
        """Estimate the stored size of the records from `first` to the exclusive `end`."""
        return self._bytes_before(end) - self._bytes_before(first)

    def add(self, offset: int, count: int, size_bytes: int, log_time_ms: int, max_timestamp_ms: int) -> None:
        """Index a batch of `count` records stored at `offset`, which must be at least `next_offset`."""
        self._offsets.append(offset + count)
        self._bytes.append(self._bytes[-1] + size_bytes)
        self._log_times.append(max(log_time_ms, self._log_times[-1]))
        self._timestamps.append(max(max_timestamp_ms, self._timestamps[-1]))
        if len(self._offsets) > POINTS_MAX:
            self._downsample()

    def trim_point(self, now_ms: int, retention_ms: int | None, retention_bytes: int | None) -> int:
        """Return the start offset that the retention limits allow. A limit of None does not apply.

        `retention_ms` trims records at least that old by log time, since producer timestamps are arbitrary.
        `retention_bytes` leaves at least that many bytes. With both limits, the one that trims more wins.
        """
        point = -1
        if retention_ms is not None:
            point = bisect_right(self._log_times, now_ms - retention_ms) - 1
        if retention_bytes is not None:
            point = max(point, bisect_right(self._bytes, self._bytes[-1] - retention_bytes) - 1)
        return max(self.start_offset, self._offsets[point] if point >= 0 else 0)

    def trim_due_ms(self, retention_ms: int | None, retention_bytes: int | None) -> int | None:
        """Return the log time at which `trim_point` passes the start offset: 0 if it has, None if it never will.

        The result does not depend on the current time, so a timer set for it always finds work.
        """
        point = bisect_right(self._offsets, self.start_offset)
        if point == len(self._offsets):
            return None
        if retention_bytes is not None and self._bytes[point] <= self._bytes[-1] - retention_bytes:
            return 0
        return None if retention_ms is None else self._log_times[point] + retention_ms

    def stored_by_ms(self, offset: int) -> int:
        """Return an upper bound on the log time at which the existing record at `offset` was stored."""
        return self._log_times[min(bisect_right(self._offsets, offset), len(self._log_times) - 1)]

    def before_timestamp(self, timestamp_ms: int) -> int:
        """Return the offset at which to start a timestamp search. All earlier records have lower timestamps."""
        point = bisect_left(self._timestamps, timestamp_ms) - 1
        return max(self.start_offset, self._offsets[max(0, point)])

    def trim(self, start_offset: int) -> None:
        """Advance the start offset and drop the index entries before it. A lower offset is ignored."""
        if start_offset <= self.start_offset:
            return
        self.start_offset = start_offset
        point = bisect_right(self._offsets, start_offset) - 1  # the last point at or before the new start
        if point > 0:
            for column in self.columns():
                del column[:point]
        if start_offset > self._offsets[-1]:
            self._offsets[-1] = start_offset

    def shift_times(self, shift: Callable[[int], int]) -> None:
        self._log_times[:] = array("q", map(shift, self._log_times))

    def snapshot(self) -> list[Any]:
        """Encode as [format, start offset, offsets, bytes, log times, timestamps], with delta-encoded lists."""
        return [SNAPSHOT_FORMAT, self.start_offset, *(_differences(column) for column in self.columns())]

    @classmethod
    def restored(cls, snapshot: Sequence[Any]) -> TimeIndex:
        """Rebuild the index from a snapshot. Raises NewerVersion for an unknown format."""
        version, start_offset, *columns = snapshot
        if version != SNAPSHOT_FORMAT:
            raise NewerVersion(
                f"time index has format {version}, but this version reads {SNAPSHOT_FORMAT}; upgrade this node"
            )
        index = cls(start_offset)
        for column, differences in zip(index.columns(), columns, strict=True):
            column[:] = array("q", accumulate(differences))
        return index

    def columns(self) -> tuple[array[int], array[int], array[int], array[int]]:
        """Return the offsets, cumulative bytes, log times and highest timestamps of the points."""
        return self._offsets, self._bytes, self._log_times, self._timestamps

    def _bytes_before(self, offset: int) -> int:
        """Estimate the bytes written before `offset` by interpolating between index entries."""
        offsets, sizes = self._offsets, self._bytes
        point = bisect_right(offsets, offset)
        if point == 0:
            return sizes[0]
        if point == len(offsets):
            return sizes[-1]
        span = offsets[point] - offsets[point - 1]
        size = sizes[point] - sizes[point - 1]
        return sizes[point - 1] + size * (offset - offsets[point - 1]) // span

    def _downsample(self) -> None:
        """Shrink the index by removing entries whose neighbours are close in offset, bytes and time."""
        times = self._log_times
        times_from = times[1]  # the first point may have no time
        measures = (
            (self._offsets, (self._offsets[-1] - self._offsets[0]) // INTERVALS),
            (self._bytes, (self._bytes[-1] - self._bytes[0]) // INTERVALS),
            (times, (times[-1] - times_from) // INTERVALS),
        )
        keep, point = [0], 0
        while point < len(times) - 1:  # go to the farthest point within all gaps, or else to the next one
            beyond = min([bisect_right(column, column[point] + gap) for column, gap in measures])
            point = max(beyond - 1, point + 1)
            keep.append(point)
        for column in self.columns():
            column[:] = array("q", [column[point] for point in keep])


def _differences(column: array[int]) -> list[int]:
    return [column[0], *(column[at] - column[at - 1] for at in range(1, len(column)))]
