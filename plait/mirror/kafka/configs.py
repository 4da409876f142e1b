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
"""These decide what is kept, so they come along also if they are the source broker's defaults."""
_OF_THE_CLUSTER = ("remote.", "local.retention.", "leader.replication.", "follower.replication.")


def describe(broker: KafkaBroker, names: Collection[str]) -> dict[str, Configs]:
    resources = [ConfigResource(ResourceType.TOPIC, name) for name in names]
    futures = broker.admin.describe_configs(resources, request_timeout=REQUEST_S) if names else {}
    return {each.name: configs for each, configs in results(futures, KafkaError.UNKNOWN_TOPIC_OR_PART).items()}


def own_values(configs: Configs) -> dict[str, str]:
    """Return what is set on the topic itself."""
    own = (each for each in configs.values() if ConfigSource(each.source) is ConfigSource.DYNAMIC_TOPIC_CONFIG)
    return {each.name: each.value for each in own if each.value is not None}


def is_copied(name: str) -> bool:
    return not name.startswith(_OF_THE_CLUSTER)


def is_compacted(configs: Configs) -> bool:
    return "compact" in (configs["cleanup.policy"].value or "")


def changes(source: Configs, target: Configs, is_inbound: bool) -> dict[str, str | None]:
    """Return what to set in the target, and None for what to delete. The way back only adds to the old configs."""
    own = own_values(source)
    in_target = own_values(target)
    found: dict[str, str | None] = {}
    for name in filter(is_copied, source.keys() & target.keys()):
        value = source[name].value
        differs = value != target[name].value
        if name in own:
            if differs or (is_inbound and name not in in_target):
                found[name] = value
        elif is_inbound and differs and name in _INHERITED:
            found[name] = value
        elif is_inbound and differs and name in in_target:
            found[name] = None
    return found


def alter(broker: KafkaBroker, name: str, changed: dict[str, str | None]) -> None:
    entries = []
    for config, value in changed.items():
        operation = AlterConfigOpType.DELETE if value is None else AlterConfigOpType.SET
        entries.append(ConfigEntry(config, value, incremental_operation=operation))
    resource = ConfigResource(ResourceType.TOPIC, name, incremental_configs=entries)
    results(broker.admin.incremental_alter_configs([resource], request_timeout=REQUEST_S))
