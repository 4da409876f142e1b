"""The Kafka topic configs that take effect without a Plait setting. The gateway stores them in `attributes`."""

from __future__ import annotations

from msgspec import Struct

from cluster.model.topic_settings import DURATION_MS_MAX, Attributes, Settings, TopicSettings

ATTRIBUTE_PREFIX = "kafka."
CREATED = "kafka.created"
"""The id of the Kafka request that created the topic, or False on another topic that has Kafka configs."""
SEGMENT_CONFIGS = ("segment.ms", "segment.bytes", "internal.segment.bytes", "max.compaction.lag.ms")
"""Setting one of these gives any topic Kafka's segments."""

SEGMENT_MS_DEFAULT = 7 * 24 * 3_600_000
SEGMENT_BYTES_DEFAULT = 1 << 30
DIRTY_RATIO_DEFAULT = 0.5
AHEAD_MS_DEFAULT = 3_600_000
"""Kafka's default for how far a timestamp may be ahead of the broker's clock."""


class SegmentRules(Struct, frozen=True):
    """The configs that decide when Kafka would start a new segment, and compact the older ones."""

    segment_ms: int
    segment_bytes: int
    dirty_ratio: float
    max_lag_ms: int | None
    ahead_ms: int
    """A timestamp that is further ahead of its log time counts as only this far ahead."""


def created_by_kafka(attributes: Attributes) -> bool:
    """Version 0.1 did not store CREATED, so there any Kafka config counts."""
    return bool(attributes.get(CREATED, any(name.startswith(ATTRIBUTE_PREFIX) for name in attributes)))


def segment_rules(settings: Settings) -> SegmentRules | None:
    """Return None unless records are removed by Kafka's rules."""
    attributes = settings.attributes
    if not isinstance(settings, TopicSettings) or not attributes:
        return None
    if not (
        created_by_kafka(attributes) or any(ATTRIBUTE_PREFIX + name in attributes for name in SEGMENT_CONFIGS)
    ):
        return None
    segment_ms = _whole(attributes, "segment.ms") or SEGMENT_MS_DEFAULT
    max_lag_ms = _whole(attributes, "max.compaction.lag.ms") if settings.cleanup != "delete" else None
    size_bytes = _whole(attributes, "internal.segment.bytes") or _whole(attributes, "segment.bytes")
    ahead_ms = _whole(attributes, "message.timestamp.after.max.ms")
    try:
        dirty_ratio = float(attributes[ATTRIBUTE_PREFIX + "min.cleanable.dirty.ratio"])
    except (KeyError, ValueError):
        dirty_ratio = DIRTY_RATIO_DEFAULT
    return SegmentRules(
        min(segment_ms, max_lag_ms or segment_ms),
        size_bytes or SEGMENT_BYTES_DEFAULT,
        dirty_ratio,
        max_lag_ms,
        AHEAD_MS_DEFAULT if ahead_ms is None else ahead_ms,
    )


def max_message_bytes(settings: Settings, node_limit_bytes: int) -> int | None:
    """Return `max.message.bytes`, unless it is not set or `max_record_bytes` has been changed since."""
    size_bytes = _whole(settings.attributes or {}, "max.message.bytes")
    if size_bytes is None or settings.max_record_bytes not in (size_bytes, min(size_bytes, node_limit_bytes)):
        return None
    return size_bytes


def timestamp_limits_ms(settings: Settings) -> tuple[int | None, int | None]:
    """Return how far a producer's timestamp may be behind and ahead of the node's clock. None is unlimited."""
    attributes = settings.attributes
    if not attributes or not isinstance(settings, TopicSettings) or settings.timestamps == "append":
        return None, None
    behind_ms = _whole(attributes, "message.timestamp.before.max.ms")
    ahead_ms = _whole(attributes, "message.timestamp.after.max.ms")
    return (None if behind_ms == DURATION_MS_MAX else behind_ms, None if ahead_ms == DURATION_MS_MAX else ahead_ms)


def _whole(attributes: Attributes, name: str) -> int | None:
    """Return a config, or None if it is missing or invalid: native clients can store any attribute."""
    if (value := attributes.get(ATTRIBUTE_PREFIX + name)) is None:
        return None
    try:
        return min(int(value), DURATION_MS_MAX) if int(value) >= 0 else None
    except ValueError:
        return None
