"""What Kafka would keep of a partition, given that it removes only whole segments and never compacts the last.

Plait has no such segments. Instead, a record stays while it could share a segment with one that must stay. Two
records cannot if their timestamps are more than `segment_ms` apart, or if `segment_bytes` lie between them. The
time index answers both, so every leader reaches the same result without further state.

A point is a position in the time index. It stands for the records before its offset, and -1 for none.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right

from cluster.model.kafka_configs import SegmentRules
from cluster.model.topic_settings import TopicSettings
from node.state.machine import PartitionState


class KafkaSegments:
    """A view of a partition's state. Do not keep it across an `await`: a snapshot can replace the index."""

    __slots__ = ("_bytes", "_log_times", "_offsets", "_rules", "_state", "_timestamps")

    def __init__(self, state: PartitionState, rules: SegmentRules) -> None:
        self._state = state
        self._rules = rules
        self._offsets, self._bytes, self._log_times, self._timestamps = state.time_index.columns()

    def retention_point(self, settings: TopicSettings, log_time_ms: int, factor: int = 1) -> int:
        """Like `PartitionState.retention_point`."""
        point = -1
        if settings.cleanup != "compact":
            if settings.retention_ms is not None:
                point = self._older_than(log_time_ms - settings.retention_ms * factor)
            if settings.retention_bytes is not None:
                point = max(point, self._beyond_size(settings.retention_bytes * factor))
        return min(self._offset(point), self._state.last_stable_offset)

    def retention_due_ms(self, settings: TopicSettings) -> int | None:
        """Like `PartitionState.retention_due_ms`."""
        first = bisect_right(self._offsets, self._state.start_offset)
        if settings.cleanup == "compact" or first == len(self._offsets):
            return None
        if settings.retention_bytes is not None and self._beyond_size(settings.retention_bytes) >= first:
            return 0
        if settings.retention_ms is None:
            return None
        last = bisect_left(self._bytes, self._bytes[first] + self._rules.segment_bytes)
        last_ms = self._time_ms(last) if last < len(self._bytes) else self._end_ms()
        return min(self._time_ms(first) + self._rules.segment_ms, last_ms) + settings.retention_ms

    def cleanable_end(self, log_time_ms: int, lag_ms: int) -> int:
        """Return the offset below which segments are closed, stable and older than the compaction lag."""
        point, idle_ms = bisect_right(self._offsets, self._state.last_stable_offset) - 1, self.idle_close_ms()
        if idle_ms is None or log_time_ms < idle_ms:
            point = self._closed_before(point)
        return self._offset(min(point, self._older_than(log_time_ms - lag_ms)) if lag_ms else point)

    def idle_close_ms(self) -> int | None:
        """Return when the last segment closes without a write, so that the maximum lag holds, or None."""
        max_lag_ms = self._rules.max_lag_ms
        return None if max_lag_ms is None or not self._offsets else self._time_ms(-1) + max_lag_ms

    def compaction_due_ms(self, first: int, end: int) -> int | None:
        """Return when the uncompacted records from `first` to the exclusive `end` justify a pass, or None."""
        state, rules = self._state, self._rules
        if first >= end:
            return None
        index, records = state.time_index, first - state.start_offset
        kept_share = max(0, records - state.compaction.removed_records) / max(1, records)
        dirty_bytes = max(1, index.bytes_between(first, end))
        clean_bytes = index.bytes_between(state.start_offset, first) * kept_share
        if dirty_bytes > rules.dirty_ratio * (dirty_bytes + clean_bytes):
            return 0
        return None if rules.max_lag_ms is None else index.stored_by_ms(first) + rules.max_lag_ms

    def _offset(self, point: int) -> int:
        return max(self._state.start_offset, self._offsets[point] if point >= 0 else 0)

    def _time_ms(self, point: int) -> int:
        """Return the time from which the age of a point counts: its timestamp, but at least its log time."""
        log_time_ms = self._log_times[point]
        return max(log_time_ms, min(self._timestamps[point], log_time_ms + self._rules.ahead_ms))

    def _end_ms(self) -> int:
        """Return the time of the log's end, which in Kafka may be a transaction marker."""
        state = self._state
        return max(self._time_ms(-1), state.log_time_ms if state.transactions.is_used else 0)

    def _last_stamped_by(self, time_ms: int) -> int:
        by_log_time = bisect_right(self._log_times, time_ms - self._rules.ahead_ms)
        return max(bisect_right(self._timestamps, time_ms), by_log_time) - 1

    def _last_by(self, time_ms: int) -> int:
        """Return the last point whose `_time_ms` is at most `time_ms`."""
        return min(bisect_right(self._log_times, time_ms) - 1, self._last_stamped_by(time_ms))

    def _segment_size_before(self, point: int) -> int:
        return bisect_right(self._bytes, self._bytes[point] - self._rules.segment_bytes) - 1 if point > 0 else -1

    def _closed_before(self, point: int) -> int:
        """Return the last point whose records are in earlier segments than the last batch before `point`."""
        if point <= 0:
            return -1
        rules, log_time_ms, timestamp_ms = self._rules, self._log_times[point], self._timestamps[point]
        if timestamp_ms < 0:  # without timestamps, Kafka uses its clock
            by_time = bisect_left(self._log_times, log_time_ms - rules.segment_ms) - 1
        else:
            by_time = self._last_stamped_by(min(timestamp_ms, log_time_ms + rules.ahead_ms) - rules.segment_ms - 1)
        if self._state.transactions.is_used:  # a segment may start with a marker, which has the broker's time
            by_time = min(by_time, self._last_by(self._time_ms(point) - rules.segment_ms - 1))
        return max(by_time, self._segment_size_before(point))

    def _older_than(self, time_ms: int) -> int:
        """Return the last point whose records are in segments with nothing after `time_ms`."""
        if self._end_ms() <= time_ms:
            return len(self._offsets) - 1
        by_size = self._segment_size_before(self._last_by(time_ms))
        return max(self._last_by(time_ms - self._rules.segment_ms), by_size)

    def _beyond_size(self, limit_bytes: int) -> int:
        """Return the last point whose records are in segments that have `limit_bytes` after them."""
        point = bisect_right(self._bytes, self._bytes[-1] - limit_bytes) - 1
        if self._offset(point) < self._state.compaction.end:
            return -1  # the index also counts compacted records; the log cleaner measures what is left
        return self._closed_before(point)
