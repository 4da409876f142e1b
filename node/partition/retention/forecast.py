"""Counts the stored messages that other settings would remove from a partition."""

from __future__ import annotations

from cluster.model.features import FEATURES
from cluster.model.topic_settings import QueueSettings, Settings
from node.partition.length_limit import LengthLimiter, length_limit_of
from node.partition.retention.topic_retention import retention_point
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState


def removed_records(state: PartitionState, settings: Settings, log_time_ms: int) -> int:
    """A byte limit counts with the mean size. Age and retention also count the gaps between messages."""
    if not isinstance(settings, QueueSettings):
        removed = retention_point(state, settings, log_time_ms, 1) - state.start_offset
    else:
        too_old = state.time_index.trim_point(log_time_ms, settings.max_age_ms, None) if settings.max_age_ms else 0
        removed = max(too_old - state.shared[QUEUE_SUBSCRIPTION].window.floor, _evicted(state, settings))
    return max(0, min(removed, state.backlog_records()))


def _evicted(state: PartitionState, settings: QueueSettings) -> int:
    if settings.overflow in ("refuse", "block"):
        return 0
    window = state.shared[QUEUE_SUBSCRIPTION].window
    records, size_bytes, evicted = settings.max_backlog_records, settings.max_backlog_bytes, 0
    if (limit := length_limit_of(settings, FEATURES)) is not None:
        ready, sizes = LengthLimiter(state).ready_records(state.next_offset), window.attributes.sizes
        if limit.records is not None:
            records, evicted = None, ready - limit.records
        if limit.size_bytes is not None:
            mean_bytes = sizes.total_bytes // sizes.records if sizes.records else state.mean_record_bytes()
            size_bytes, evicted = None, max(evicted, ready - limit.size_bytes // max(1, mean_bytes))
    unleased = state.backlog_records() - window.leased_count
    return max(evicted, min(unleased, state.surplus_records(records, size_bytes)))
