"""Describes and alters Kafka's broker configs.

Only the configs that map to one of Plait's cluster settings can be changed, and only for all brokers at once. As
in Kafka, the `broker` "" stands for that cluster-wide default. A setting of None means unlimited.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from cluster.catalogue.cluster_settings import MOVE_BYTES_PER_S_MIN
from gateways.kafka.admin_requests import AdminRequest
from gateways.kafka.errors import Code, KafkaError
from gateways.kafka.options import LISTENERS
from gateways.kafka.session import Request
from gateways.kafka.topic_configs import CONFIGS, LONG_MAX, TopicConfigs, Type, integer
from node.broker import OFFSET_RETENTION_MS
from plait.wire.addresses import join_address
from plait.wire.errors import SettingInvalid
from plait.wire.setting_limits import QUANTITY_MAX

# Kafka's config sources DYNAMIC_DEFAULT_BROKER_CONFIG and STATIC_BROKER_CONFIG.
CLUSTER_SOURCE = 3
BROKER_SOURCE = 4
SYNONYMS = {
    "log.cleaner.delete.retention.ms": "delete.retention.ms",
    "log.cleaner.min.compaction.lag.ms": "min.compaction.lag.ms",
    "log.cleanup.policy": "cleanup.policy",
    "log.message.timestamp.type": "message.timestamp.type",
    "log.retention.bytes": "retention.bytes",
    "log.retention.ms": "retention.ms",
    "message.max.bytes": "max.message.bytes",
    "min.insync.replicas": "min.insync.replicas",
}
"""Broker configs that give the default of a topic config."""
MOVE_RATE = "leader.replication.throttled.rate"


def _rate(text: str) -> int | None:
    """Parse the throttle for replica moves. A value too high to store means unlimited."""
    parse = integer(low=MOVE_BYTES_PER_S_MIN)
    value = parse(text)
    return None if value > QUANTITY_MAX else value


def _retention(text: str) -> int | None:
    """Parse the default retention time. None is unlimited.

    Kafka accepts 0 for a topic but not as the default, where it would delete the records of all topics.
    """
    parse = integer(low=-1)
    value = parse(text)
    if value == 0:
        raise ValueError("-1 or at least 1")  # `_parse` puts this after "must be"
    return value if 0 < value <= QUANTITY_MAX else None


class DynamicConfig(NamedTuple):
    setting: str
    """The name of Plait's cluster setting."""
    kind: Type
    parse: Callable[[str], int | None]


DYNAMIC = {
    "log.cleaner.delete.retention.ms": DynamicConfig(
        "kafka_tombstone_ms", Type.LONG, CONFIGS["delete.retention.ms"].parse
    ),
    "log.cleaner.min.compaction.lag.ms": DynamicConfig(
        "kafka_compact_lag_ms", Type.LONG, CONFIGS["min.compaction.lag.ms"].parse
    ),
    "log.retention.bytes": DynamicConfig("kafka_retention_bytes", Type.LONG, CONFIGS["retention.bytes"].parse),
    "log.retention.ms": DynamicConfig("kafka_retention_ms", Type.LONG, _retention),
    MOVE_RATE: DynamicConfig("move_bytes_per_s", Type.LONG, _rate),
    "transaction.max.timeout.ms": DynamicConfig("max_transaction_timeout_ms", Type.INT, integer(1)),
}
"""The configs that can be changed."""
# What to do instead, for the error about a config that cannot be changed.
_INSTEAD = {
    "auto.create.topics.enable": "start the nodes with --kafka-auto-create-topics",
    "default.replication.factor": "use `plait cluster set default_replicas=N`, which also changes existing topics",
    "follower.replication.throttled.rate": f"only the sender is throttled, so set the default {MOVE_RATE}",
    "log.cleanup.policy": "set cleanup.policy on each topic",
    "log.message.timestamp.type": "set message.timestamp.type on each topic",
    "message.max.bytes": "set max.message.bytes on each topic, or start the nodes with --max-record-bytes",
    "min.insync.replicas": "a majority of the replicas syncs every write",
    "num.partitions": "start the nodes with --kafka-default-partitions",
}


def defaults(request: Request) -> dict[str, str]:
    """Return the dynamic configs whose cluster settings have been set."""
    changed = request.broker.topology.changed_settings()
    texts = {}
    for name, config in DYNAMIC.items():
        if config.setting in changed:
            value = changed[config.setting]
            unlimited = LONG_MAX if name == MOVE_RATE else -1
            texts[name] = str(unlimited if value is None else value)
    return texts


def topic_defaults(request: Request) -> dict[str, str]:
    """Return `defaults` by the names of the topic configs."""
    return {SYNONYMS[name]: value for name, value in defaults(request).items() if name in SYNONYMS}


def describe(request: Request, broker: str) -> dict[str, tuple[Type, list[tuple[str, int]]]]:
    """Return the type and the (value, source) pairs of each config of a broker, or with "" of all brokers."""
    configs = {name: (DYNAMIC[name].kind, [(value, CLUSTER_SOURCE)]) for name, value in defaults(request).items()}
    if broker:
        for name, (kind, value) in _static(request, broker).items():
            _, values = configs.setdefault(name, (kind, []))
            values.append((value, BROKER_SOURCE))
    return configs


def _static(request: Request, broker: str) -> dict[str, tuple[Type, str]]:
    topology = request.broker.topology
    options = request.session.options
    if broker != str(topology.node_id):
        raise KafkaError(
            Code.INVALID_REQUEST, f"this is broker {topology.node_id}, not {broker!r:.100}; ask that one"
        )
    topic = TopicConfigs(None, request.broker.limits.max_record_bytes)
    listeners = []
    for listener in LISTENERS:
        for endpoint in topology.endpoints(listener):
            if endpoint.node_id == topology.node_id:
                listeners.append(f"{listener.upper()}://{join_address(endpoint.host, endpoint.port)}")
    return {
        "advertised.listeners": (Type.LIST, ",".join(listeners)),
        "auto.create.topics.enable": (Type.BOOLEAN, str(options.auto_create_topics).lower()),
        "broker.id": (Type.INT, broker),
        "default.replication.factor": (Type.INT, str(topology.default_replicas())),
        "delete.topic.enable": (Type.BOOLEAN, "true"),
        "node.id": (Type.INT, broker),
        "offsets.retention.minutes": (Type.INT, str(OFFSET_RETENTION_MS // 60_000)),
        "num.partitions": (Type.INT, str(options.default_partitions)),
        **{name: (CONFIGS[config].kind, topic.default(config)) for name, config in SYNONYMS.items()},
    }


async def alter(request: Request, admin: AdminRequest, broker: str, changes: Mapping[str, str | None]) -> None:
    """Apply `changes`, where None deletes a config.

    Deleting what cannot be set succeeds, because `kafka-reassign-partitions --verify` deletes its throttles.
    """
    values = {name: _parse(broker, name, text) for name, text in changes.items() if text is not None}
    given = {DYNAMIC[name].setting: value for name, value in values.items()}
    # Deleting a config resets its setting. For a single broker nothing can be set, so there is nothing to reset.
    deleted = [name for name in changes if name in DYNAMIC and name not in values]
    reset = [] if broker else [DYNAMIC[name].setting for name in deleted]
    try:
        request.broker.topology.check_cluster_settings(given)
    except SettingInvalid as error:
        raise KafkaError(Code.INVALID_CONFIG, f"{', '.join(values)}: {error.message}") from None
    if (given or reset) and not request.body.validate_only:
        await admin.call(lambda: request.broker.cluster.change_settings(given, reset))


def _parse(broker: str, name: str, text: str) -> int | None:
    if name not in DYNAMIC:
        advice = _INSTEAD.get(name, f"the ones that can be changed are {', '.join(DYNAMIC)}")
        raise KafkaError(
            Code.INVALID_REQUEST, f"broker config {name!r:.100} has no dynamic setting in Plait; {advice}"
        )
    if broker:
        raise KafkaError(
            Code.INVALID_REQUEST,
            f"{name} applies to all nodes; set it with `kafka-configs --entity-type brokers --entity-default`",
        )
    try:
        return DYNAMIC[name].parse(text.strip())
    except ValueError as error:
        raise KafkaError(Code.INVALID_CONFIG, f"config {name} must be {error}, not {text!r:.100}") from None
