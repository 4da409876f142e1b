"""Counts the stored messages that other settings would remove from a partition."""

from __future__ import annotations

from cluster.model.features import FEATURES
from cluster.model.topic_settings import QueueSettings, Settings
from node.partition.length_limit import LengthLimiter, length_limit_of
from node.partition.retention.topic_retention import retention_point
from node.partition.size_backfill import STEP_RECORDS, measure_bodies
from node.records.cache import RecordCache
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from node.structures.ranges import Range, count
from replication.runtime.environment import NS_PER_MS, Clock

MEASURE_MS = 500
"""How long a forecast reads messages to learn their sizes. The others count with the mean size."""


async def forecast(
    state: PartitionState, source: RecordCache, clock: Clock, log_time_ms: int, settings: Settings
) -> dict[str, int]:
    """Return the numbers of `stored` and `removed` messages, and whether the latter is `estimated`."""
    stored, estimated = state.backlog_records(), False
    if not isinstance(settings, QueueSettings):
        first, evicted = state.start_offset, 0
        too_old = retention_point(state, settings, log_time_ms, 1) - first
    else:
        first = state.shared[QUEUE_SUBSCRIPTION].window.floor
        too_old = state.time_index.trim_point(log_time_ms, settings.max_age_ms, None) - first
        evicted, estimated = await _evicted(state, source, clock, settings)
    estimated |= too_old > evicted and stored < state.next_offset - first  # offsets also count the gaps
    return {"stored": stored, "removed": min(max(evicted, too_old), stored), "estimated": estimated}


async def _evicted(
    state: PartitionState, source: RecordCache, clock: Clock, settings: QueueSettings
) -> tuple[int, bool]:
    if settings.overflow in ("refuse", "block"):
        return 0, False
    records, size_bytes, evicted, estimated = settings.max_backlog_records, settings.max_backlog_bytes, 0, False
    if (limit := length_limit_of(settings, FEATURES)) is not None:
        ranges = list(LengthLimiter(state).in_delivery_order(state.next_offset))
        kept = ready = count(ranges)
        if limit.size_bytes is not None:
            size_bytes, (kept, estimated) = None, await _fitting(ranges, limit.size_bytes, source, clock)
        if limit.records is not None:
            records, kept = None, min(kept, limit.records)
        evicted = ready - kept
    unleased = state.backlog_records() - state.shared[QUEUE_SUBSCRIPTION].window.leased_count
    return max(0, evicted, min(unleased, state.surplus_records(records, size_bytes))), estimated


async def _fitting(ranges: list[Range], limit_bytes: int, source: RecordCache, clock: Clock) -> tuple[int, bool]:
    """Return how many of the last records fit with their bodies, and whether that is an estimate."""
    until_ns, kept, used_bytes = clock.monotonic_ns() + MEASURE_MS * NS_PER_MS, 0, 0
    for first, last in reversed(ranges):
        for end in range(last, first - 1, -STEP_RECORDS):
            if kept and clock.monotonic_ns() > until_ns:
                return kept * limit_bytes // max(1, used_bytes), True
            start = max(first, end - STEP_RECORDS + 1)
            for low, high, size_bytes in reversed(await measure_bodies(source, [(start, end)])):
                if (room := (limit_bytes - used_bytes) // size_bytes) <= high - low:
                    return kept + end - high + room, False
                used_bytes += (high - low + 1) * size_bytes
            kept += end - start + 1
    return kept, False
