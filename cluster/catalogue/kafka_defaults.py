"""Applies the cluster's `kafka_*` settings to the topics that Kafka clients created, like Kafka's broker defaults.

Other topics are left alone, so that a default meant for Kafka cannot delete the records of another protocol.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster.model.kafka_configs import ATTRIBUTE_PREFIX
from cluster.model.topic_settings import Settings, TopicSettings
from cluster.policies.policy import NO_POLICIES
from cluster.policies.settings import Overlay

INHERITED = {
    "kafka_retention_ms": ("retention_ms", "retention.ms"),
    "kafka_retention_bytes": ("retention_bytes", "retention.bytes"),
    "kafka_tombstone_ms": ("tombstone_ms", "delete.retention.ms"),
    "kafka_compact_lag_ms": ("compact_lag_ms", "min.compaction.lag.ms"),
}
"""Maps a cluster setting to the topic setting that inherits it, and to that setting's name as a Kafka config.

A topic that sets either of the two does not inherit the value.
"""
_SOURCE = "cluster setting "
_UNSET = TopicSettings()

Defaults = Mapping[str, int | None]
"""The inherited cluster settings that have been set."""


def defaults_among(cluster_settings: Mapping[str, int | None]) -> Defaults:
    return {name: value for name, value in cluster_settings.items() if name in INHERITED}


def with_defaults(declared: Settings, policies: Overlay | None, defaults: Mapping[str, Any]) -> Overlay | None:
    """Apply the `defaults` for which neither the topic nor a policy has a value.

    An `Overlay` holds the settings in effect and where each comes from. `policies` is the topic's overlay so far,
    or None if no policy applies. If no default applies either, `policies` is returned unchanged.
    """
    attributes = declared.attributes or {}
    if not defaults or not isinstance(declared, TopicSettings) or not declared.rules.by_kafka:
        return policies
    if attributes.get(ATTRIBUTE_PREFIX + "cleanup.policy") == "":  # in Kafka, such a topic never deletes records
        return policies
    base = policies or Overlay(declared, declared, NO_POLICIES, {})
    values = {}
    sources = dict(base.sources)
    for name, (setting, config) in INHERITED.items():
        has_config = (ATTRIBUTE_PREFIX + config) in attributes
        is_set = has_config or getattr(declared, setting) != getattr(_UNSET, setting)
        if name in defaults and not is_set and setting not in sources:
            values[setting] = defaults[name]
            sources[setting] = _SOURCE + name
    if not values:
        return policies
    return Overlay(declared, replace(base.effective, **values), base.policies, sources)


def inherited(overlay: Overlay) -> tuple[str, ...]:
    """Return the topic settings that come from cluster settings."""
    return tuple(setting for setting, source in overlay.sources.items() if source.startswith(_SOURCE))
