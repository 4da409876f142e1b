"""The Kafka topic configs that take effect without a Plait setting. The gateway stores them in `attributes`."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

Attributes = Mapping[str, str | int | bool]
UNLIMITED = 2**53
"""Integer configs are capped at this value, which stands for "no limit"."""

ATTRIBUTE_PREFIX = "kafka."
CREATED = "kafka.created"
"""The attribute that tells whether a Kafka request created the topic.

Its value is that request's id, or False if the topic has Kafka configs but was created in another way.
"""
SEGMENT_CONFIGS = ("segment.ms", "segment.bytes", "internal.segment.bytes", "max.compaction.lag.ms")
"""A topic with one of these configs gets `SegmentRules`, even if no Kafka client created it."""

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
    """A record's timestamp counts as at most this far ahead of the time when the broker stored the record."""


def created_by_kafka(attributes: Attributes) -> bool:
    """Return whether a Kafka client created the topic."""
    if CREATED in attributes:
        return bool(attributes[CREATED])
    # Version 0.1 did not store CREATED, so for its topics any Kafka config counts.
    return any(name.startswith(ATTRIBUTE_PREFIX) for name in attributes)


def segment_rules(attributes: Attributes, is_compacted: bool) -> SegmentRules | None:
    """Return a topic's rules, or None if its retention and compaction do not follow Kafka's segments."""
    has_segment_config = any(ATTRIBUTE_PREFIX + name in attributes for name in SEGMENT_CONFIGS)
    if not (created_by_kafka(attributes) or has_segment_config):
        return None
    segment_ms = whole_config(attributes, "segment.ms") or SEGMENT_MS_DEFAULT
    max_lag_ms = whole_config(attributes, "max.compaction.lag.ms") if is_compacted else None
    if max_lag_ms:
        segment_ms = min(segment_ms, max_lag_ms)
    size_bytes = whole_config(attributes, "internal.segment.bytes") or whole_config(attributes, "segment.bytes")
    ahead_ms = whole_config(attributes, "message.timestamp.after.max.ms")
    try:
        dirty_ratio = float(attributes[ATTRIBUTE_PREFIX + "min.cleanable.dirty.ratio"])
    except (KeyError, ValueError):
        dirty_ratio = DIRTY_RATIO_DEFAULT
    return SegmentRules(
        segment_ms,
        size_bytes or SEGMENT_BYTES_DEFAULT,
        dirty_ratio,
        max_lag_ms,
        AHEAD_MS_DEFAULT if ahead_ms is None else ahead_ms,
    )


def timestamp_limit_ms(attributes: Attributes, side: str) -> int | None:
    """Return how far a timestamp may be "before" or "after" the broker's clock, or None for no limit."""
    limit_ms = whole_config(attributes, f"message.timestamp.{side}.max.ms")
    return None if limit_ms == UNLIMITED else limit_ms


def whole_config(attributes: Attributes, name: str) -> int | None:
    """Return an integer config, or None if it is missing or invalid: native clients can store any attribute."""
    value = attributes.get(ATTRIBUTE_PREFIX + name)
    if value is None:
        return None
    try:
        return min(int(value), UNLIMITED) if int(value) >= 0 else None
    except ValueError:
        return None
