"""Checks the broker-wide configs that decide how long offsets and records live, and that no topic can carry.

Each broker has its own values, so the one that keeps most at the source counts against the one that keeps least in
the target.
"""

from __future__ import annotations

from confluent_kafka import KafkaException
from confluent_kafka.admin import ConfigResource, ResourceType

from plait.tools.mirror.kafka import configs
from plait.tools.mirror.kafka.broker import REQUEST_S, KafkaBroker, is_lasting
from plait.tools.mirror.kafka.configs import Configs

OFFSET_RETENTION = "offsets.retention.minutes"
CLEANER = "log.cleaner.enable"
_UNREADABLE = "cannot be read; grant DescribeConfigs on the cluster, or check it yourself and pass --force"


def offset_expiry_doubts(source: KafkaBroker, target: KafkaBroker) -> list[str]:
    """Object if the target forgets an idle group sooner. That group would then start at `auto.offset.reset`."""
    at_source = _numbers(source, OFFSET_RETENTION)
    in_target = _numbers(target, OFFSET_RETENTION)
    for broker, minutes in ((source, at_source), (target, in_target)):
        if not minutes:
            return [f"{OFFSET_RETENTION} of {broker.url} {_UNREADABLE}"]
    if min(in_target) >= max(at_source):
        return []
    return [
        f"the source keeps the offsets of an idle group for {max(at_source):,} minutes ({OFFSET_RETENTION}), "
        f"and the target for {min(in_target):,}; pass --force if no group pauses for that long"
    ]


def compaction_doubts(source: KafkaBroker) -> list[str]:
    """Object if the source does not compact its compacted topics, because the copy will."""
    brokers = _describe(source)
    if not brokers:
        return [f"{CLEANER} of {source.url} {_UNREADABLE}"]
    if any(configs.text(each, CLEANER) == "false" for each in brokers):
        return [f"the source has {CLEANER}=false, so only the copy is compacted; change its cleanup.policy"]
    return []


def _numbers(broker: KafkaBroker, name: str) -> list[int]:
    numbers = (configs.number(each, name) for each in _describe(broker))
    return [number for number in numbers if number is not None]


def _describe(broker: KafkaBroker) -> list[Configs]:
    """Return the configs of each running broker of a cluster, or nothing if this user may not read them."""
    described: list[Configs] = []
    for node in broker.admin.describe_cluster(request_timeout=REQUEST_S).result().nodes:
        resource = ConfigResource(ResourceType.BROKER, str(node.id))
        try:
            described.append(
                broker.admin.describe_configs([resource], request_timeout=REQUEST_S)[resource].result()
            )
        except KafkaException as error:
            if is_lasting(error.args[0]):
                return []
            raise
    return described
