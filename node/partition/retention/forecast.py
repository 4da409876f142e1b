"""Forecasts how many stored messages a change of settings would remove from a partition. It removes nothing."""

from __future__ import annotations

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
    """Return the numbers of `stored` and `removed` messages, and whether the latter is `estimated`.

    Messages are removed because they are `too_old` for the retention limits, or `evicted` by a length limit.
    The two sets overlap, so the larger count is used, and not the sum.
    """
    stored = state.backlog_records()
    estimated = False
    if not isinstance(settings, QueueSettings):  # a topic
        first = state.start_offset
        evicted = 0
        first_kept = retention_point(state, settings, log_time_ms, factor=1)  # with the limits as they are set
    else:
        first = state.shared[QUEUE_SUBSCRIPTION].window.floor  # the oldest unsettled offset
        first_kept = state.time_index.trim_point(log_time_ms, settings.max_age_ms, retention_bytes=None)
        evicted, estimated = await _evicted(state, source, clock, settings)
    # This is a difference of offsets, so it also counts any messages among them that are already gone.
    too_old = first_kept - first
    has_gaps = stored < state.next_offset - first
    if too_old > evicted and has_gaps:
        estimated = True
    return {"stored": stored, "removed": min(max(evicted, too_old), stored), "estimated": estimated}


async def _evicted(
    state: PartitionState, source: RecordCache, clock: Clock, settings: QueueSettings
) -> tuple[int, bool]:
    """Return how many messages a queue's length limits would evict, and whether that is an estimate."""
    if settings.overflow in ("refuse", "block"):
        return 0, False
    records_max = settings.max_backlog_records
    bytes_max = settings.max_backlog_bytes
    evicted = 0
    estimated = False
    # A limit declared through AMQP counts only ready messages, and replaces the limit on the whole backlog.
    amqp_limit = length_limit_of(settings)
    if amqp_limit is not None:
        ranges = list(LengthLimiter(state).in_delivery_order(state.next_offset))
        ready = count(ranges)
        kept = ready
        if amqp_limit.size_bytes is not None:
            bytes_max = None
            kept, estimated = await _fitting(ranges, amqp_limit.size_bytes, source, clock)
        if amqp_limit.records is not None:
            records_max = None
            kept = min(kept, amqp_limit.records)
        evicted = ready - kept
    unleased = state.backlog_records() - state.shared[QUEUE_SUBSCRIPTION].window.leased_count
    backlog_surplus = min(unleased, state.surplus_records(records_max, bytes_max))
    return max(0, evicted, backlog_surplus), estimated


async def _fitting(ranges: list[Range], limit_bytes: int, source: RecordCache, clock: Clock) -> tuple[int, bool]:
    """Count how many of the last records of `ranges` fit into `limit_bytes`, since eviction takes the first.

    Also returns whether the count is an estimate.
    """
    until_ns = clock.monotonic_ns() + MEASURE_MS * NS_PER_MS
    kept = 0
    used_bytes = 0
    for first, last in reversed(ranges):
        # Go backwards through the range in steps. Each covers the offsets `start` to `end`, inclusive.
        for end in range(last, first - 1, -STEP_RECORDS):
            if kept and clock.monotonic_ns() > until_ns:  # out of time, so extrapolate
                return kept * limit_bytes // max(1, used_bytes), True
            start = max(first, end - STEP_RECORDS + 1)
            # Empty and unreadable records are not listed. They take no space here, so they always fit.
            for low, high, size_bytes in reversed(await measure_bodies(source, [(start, end)])):
                records = high - low + 1  # each has `size_bytes`
                fitting = (limit_bytes - used_bytes) // size_bytes
                if fitting < records:
                    kept_in_step = end - high  # this step's records after `high`, which all fit
                    return kept + kept_in_step + fitting, False
                used_bytes += records * size_bytes
            kept += end - start + 1
    return kept, False
