"""Copies the configs of topics."""

from __future__ import annotations

from collections.abc import Collection

from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, ConfigSource, ResourceType

from plait.tools.mirror.kafka.broker import REQUEST_S, KafkaBroker, is_lasting, results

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
    """Return the configs of the topics that exist. Some services cannot tell them, and then give none."""
    resources = [ConfigResource(ResourceType.TOPIC, name) for name in names]
    futures = broker.admin.describe_configs(resources, request_timeout=REQUEST_S) if names else {}
    described = {}
    for resource, future in futures.items():
        try:
            described[resource.name] = future.result()
        except KafkaException as error:
            cause = error.args[0]
            if is_lasting(cause):
                broker.notice(f"{broker.url} does not tell the configs of topics: {cause.str()}")
            elif cause.code() != KafkaError.UNKNOWN_TOPIC_OR_PART:
                raise
    return described


def describe_one(broker: KafkaBroker, name: str) -> Configs:
    """Return one topic's configs, which are empty if `describe` leaves the topic out."""
    return describe(broker, [name]).get(name, {})


def text(configs: Configs, name: str) -> str:
    return (configs[name].value or "") if name in configs else ""


def number(configs: Configs, name: str) -> int | None:
    """Return a limit, or None if it is unknown or there is none."""
    value = text(configs, name)
    return int(value) if value.isdigit() else None


def own_values(configs: Configs) -> dict[str, str]:
    """Return what is set on the topic itself."""
    own = (entry for entry in configs.values() if ConfigSource(entry.source) is ConfigSource.DYNAMIC_TOPIC_CONFIG)
    return {entry.name: entry.value for entry in own if entry.value is not None}


def is_copied(name: str) -> bool:
    return not name.startswith(_OF_THE_CLUSTER)


def decides_what_is_kept(name: str) -> bool:
    return name in _INHERITED


def is_compacted(configs: Configs) -> bool:
    return "compact" in text(configs, "cleanup.policy")


def has_append_time(configs: Configs) -> bool:
    return text(configs, "message.timestamp.type") == "LogAppendTime"


def tombstone_retention_s(configs: Configs) -> float | None:
    """Return for how long a topic keeps a tombstone, or None if it never removes one."""
    retention_ms = number(configs, "delete.retention.ms")
    return retention_ms / 1_000 if is_compacted(configs) and retention_ms is not None else None


def changes(source: Configs, target: Configs, is_inbound: bool) -> dict[str, str | None]:
    """Return the configs to set in the target, with None for those to delete.

    On the way back, Kafka keeps those of its own configs that do not decide which records are kept. Its size limit
    is never lowered, because the operator may have raised it for the mirror.
    """
    own = own_values(source)
    own_in_target = own_values(target)
    changed: dict[str, str | None] = {}
    for name in filter(is_copied, source.keys() & target.keys()):
        value = source[name].value
        differs = value != target[name].value
        if name == "max.message.bytes" and not is_inbound:
            if name in own and (number(source, name) or 0) > (number(target, name) or 0):
                changed[name] = value
        elif name in own:
            # In Plait, set it on the topic even if the default happens to have the same value.
            if differs or (is_inbound and name not in own_in_target):
                changed[name] = value
        elif differs and name in _INHERITED and value is not None:  # only the source's default, but it matters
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
