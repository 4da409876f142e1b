"""Copies the configs of topics."""

from __future__ import annotations

from collections.abc import Collection

from confluent_kafka import KafkaError
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, ConfigSource, ResourceType

from plait.mirror.kafka.broker import REQUEST_S, KafkaBroker, results

Configs = dict[str, ConfigEntry]

_INHERITED = (
    "cleanup.policy",
    "retention.ms",
    "retention.bytes",
    "delete.retention.ms",
    "min.compaction.lag.ms",
    "max.compaction.lag.ms",
    "segment.ms",
    "segment.bytes",
    "message.timestamp.type",
    "max.message.bytes",
)
"""Configs that decide which records are kept. They are copied even if they are only the source's defaults."""
_OF_THE_CLUSTER = ("remote.", "local.retention.", "leader.replication.", "follower.replication.")
"""Prefixes of the configs that depend on a cluster's storage and brokers, and are never copied."""


def describe(broker: KafkaBroker, names: Collection[str]) -> dict[str, Configs]:
    resources = [ConfigResource(ResourceType.TOPIC, name) for name in names]
    futures = broker.admin.describe_configs(resources, request_timeout=REQUEST_S) if names else {}
    existing = results(futures, KafkaError.UNKNOWN_TOPIC_OR_PART)  # leaves out the topics with this error
    return {resource.name: configs for resource, configs in existing.items()}


def own_values(configs: Configs) -> dict[str, str]:
    """Return what is set on the topic itself."""
    own = (entry for entry in configs.values() if ConfigSource(entry.source) is ConfigSource.DYNAMIC_TOPIC_CONFIG)
    return {entry.name: entry.value for entry in own if entry.value is not None}


def is_copied(name: str) -> bool:
    return not name.startswith(_OF_THE_CLUSTER)


def is_compacted(configs: Configs) -> bool:
    return "compact" in (configs["cleanup.policy"].value or "")


def changes(source: Configs, target: Configs, is_inbound: bool) -> dict[str, str | None]:
    """Return the configs to set in the target, with None for those to delete.

    Into Plait (`is_inbound`), the target follows the source. Back to Kafka, only the topic's own values are set,
    and nothing is deleted.
    """
    own = own_values(source)
    own_in_target = own_values(target)
    changed: dict[str, str | None] = {}
    for name in filter(is_copied, source.keys() & target.keys()):
        value = source[name].value
        differs = value != target[name].value
        if name in own:
            # In Plait, set it on the topic even if the default happens to have the same value.
            if differs or (is_inbound and name not in own_in_target):
                changed[name] = value
        elif is_inbound and differs and name in _INHERITED:  # only the source's default, but it must be copied
            changed[name] = value
        elif is_inbound and differs and name in own_in_target:
            changed[name] = None  # the source uses its default, so remove the target's override
    return changed


def alter(broker: KafkaBroker, name: str, changed: dict[str, str | None]) -> None:
    entries = []
    for config, value in changed.items():
        operation = AlterConfigOpType.DELETE if value is None else AlterConfigOpType.SET
        entries.append(ConfigEntry(config, value, incremental_operation=operation))
    resource = ConfigResource(ResourceType.TOPIC, name, incremental_configs=entries)
    results(broker.admin.incremental_alter_configs([resource], request_timeout=REQUEST_S))
