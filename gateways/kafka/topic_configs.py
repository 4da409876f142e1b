"""Translates between Kafka's topic configs and Plait's topic settings.

Each config that a client sets is stored as text in the topic's `attributes`, a free-form map. Some configs also
map to a setting. The node reads a few others straight from the attributes (cluster/model/kafka_configs.py).

An empty `cleanup.policy` keeps every record. Plait expresses that as deletion without retention limits, so the
retention configs then exist only in the attributes.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from decimal import Decimal
from difflib import get_close_matches
from enum import IntEnum
from typing import Any

from msgspec import Struct

from cluster.model import kafka_configs
from cluster.model.kafka_configs import ATTRIBUTE_PREFIX, CREATED
from gateways.kafka.errors import Code, KafkaError
from gateways.kafka.session import Request
from node.broker import TopicSettings, TopicView
from plait.wire.setting_limits import QUANTITY_MAX

LONG_MAX = 2**63 - 1
INT_MAX = 2**31 - 1
INTERNAL_CONFIG = "internal.segment.bytes"
"""Described only if it is set, as in Kafka."""
_DECIMAL = re.compile(r"([+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?)[fFdD]?|[+-]?(NaN)")
_HEXADECIMAL = re.compile(r"([+-]?0[xX][0-9a-fA-F.]+[pP][+-]?[0-9]+)[fFdD]?")
_DEFAULTS = TopicSettings()
_NO_CLEANUP = {"cleanup": "delete", "retention_ms": None, "retention_bytes": None}
"""The settings that stand for an empty `cleanup.policy`."""
_TIERED = "remote.storage.enable"
_CENTURY_MS = 36_500 * 86_400_000
_LOCAL_LIMITS = {"local.retention.ms": "local_retention_ms", "local.retention.bytes": "local_retention_bytes"}
_TIERING = {_TIERED, "remote.log.copy.disable", *_LOCAL_LIMITS}


class Type(IntEnum):
    BOOLEAN = 1
    STRING = 2
    INT = 3
    LONG = 5
    DOUBLE = 6
    LIST = 7


class Config(Struct, frozen=True):
    kind: Type
    default: str
    """Unused if there is a `setting`, whose own default applies."""
    parse: Callable[[str], Any]
    """Returns the value of `setting`. Raises ValueError with the valid values."""
    setting: str = ""
    """The Plait setting, if there is one."""
    show: Callable[[Any], str] = str


def integer(low: int, high: int = LONG_MAX) -> Callable[[str], int]:
    def parse(text: str) -> int:
        if not re.fullmatch(r"[+-]?\d{1,1000}", text) or not low <= int(text) <= high:
            raise ValueError(f"a whole number from {low} to {high}")
        return int(text)

    return parse


def _one_of(*choices: str) -> Callable[[str], str]:
    def parse(text: str) -> str:
        if text.lower() not in map(str.lower, choices):
            raise ValueError(" or ".join(choices))
        return text.lower()

    return parse


def _duration(text: str) -> int:
    return min(integer(0)(text), QUANTITY_MAX)


def _limit(low: int) -> Callable[[str], int | None]:
    """Return a parser of a limit. A negative or huge value is None, for unlimited, and 0 becomes 1."""

    def parse(text: str) -> int | None:
        value = integer(low)(text)
        return None if value < 0 or value > QUANTITY_MAX else max(value, 1)

    return parse


def _show_limit(value: int | None) -> str:
    return str(value or -1)


def _cleanup(text: str) -> str:
    if not text:
        return ""
    return ",".join(sorted({_one_of("compact", "delete")(item.strip()) for item in text.split(",")}))


def _timestamps(text: str) -> str:
    return "create" if _one_of("CreateTime", "LogAppendTime")(text) == "createtime" else "append"


def _show_timestamps(value: str) -> str:
    return "CreateTime" if value == "create" else "LogAppendTime"


def _ratio(text: str) -> float:
    """Parse a number as Java does."""
    value = -1.0  # stays out of range if the text is not a number
    with suppress(ValueError, OverflowError):
        match = _DECIMAL.fullmatch(text[:1_000])
        if match:
            value = float(match[1] or match[2])  # the digits without Java's suffix, or "NaN"
        elif match := _HEXADECIMAL.fullmatch(text):
            value = float.fromhex(match[1])
    if value < 0 or value > 1:
        raise ValueError("a number from 0 to 1")
    return value


def _show_ratio(value: float) -> str:
    """Format a number as Java does, which writes those below 0.001 in the form 1.0E-4."""
    if not 0 < value < 0.001:
        return repr(value).replace("nan", "NaN")
    digits, _, exponent = f"{Decimal(repr(value)):E}".partition("E")
    return f"{digits if '.' in digits else digits + '.0'}E{exponent}"


def _replicas(text: str) -> None:
    items = [item.strip() for item in text.split(",")]
    is_wildcard = {item for item in items if item} == {"*"}
    is_list = all(re.fullmatch(r"([0-9]+:[0-9]+)?", item) for item in items)
    if not (is_wildcard or is_list):
        raise ValueError("* or a list of PARTITION:BROKER")


def described(kind: Type, text: str) -> str:
    """Return a valid value in the form in which Kafka describes it."""
    text = text.strip()
    if kind in (Type.INT, Type.LONG):
        return str(int(text))
    if kind is Type.LIST:
        items = [item.strip() for item in text.split(",")]
        is_policy = set(items) <= {"compact", "delete"}  # Kafka keeps the repeats in a list of replicas
        return ",".join(dict.fromkeys(items) if is_policy else items)
    if kind is Type.DOUBLE:
        return _show_ratio(_ratio(text))
    return text.lower() if kind is Type.BOOLEAN else text


CONFIGS = {
    "cleanup.policy": Config(Type.LIST, "", _cleanup, "cleanup"),
    "delete.retention.ms": Config(Type.LONG, "", _duration, "tombstone_ms"),
    "max.message.bytes": Config(Type.INT, "", integer(0, INT_MAX), "max_record_bytes"),
    "message.timestamp.type": Config(Type.STRING, "", _timestamps, "timestamps", _show_timestamps),
    "min.compaction.lag.ms": Config(Type.LONG, "", _duration, "compact_lag_ms"),
    "retention.bytes": Config(Type.LONG, "", _limit(-LONG_MAX - 1), "retention_bytes", _show_limit),
    "retention.ms": Config(Type.LONG, "", _limit(-1), "retention_ms", _show_limit),
    # Read by the node from the attributes
    INTERNAL_CONFIG: Config(Type.INT, "", integer(-INT_MAX - 1, INT_MAX)),
    "max.compaction.lag.ms": Config(Type.LONG, str(LONG_MAX), integer(1)),
    "message.timestamp.after.max.ms": Config(Type.LONG, str(LONG_MAX), integer(0)),
    "message.timestamp.before.max.ms": Config(Type.LONG, str(LONG_MAX), integer(0)),
    "min.cleanable.dirty.ratio": Config(Type.DOUBLE, str(kafka_configs.DIRTY_RATIO_DEFAULT), _ratio),
    "segment.bytes": Config(Type.INT, str(kafka_configs.SEGMENT_BYTES_DEFAULT), integer(14)),
    "segment.ms": Config(Type.LONG, str(kafka_configs.SEGMENT_MS_DEFAULT), integer(1)),
    # Only stored and described: these tune Kafka's own storage and replication
    "compression.gzip.level": Config(Type.INT, "-1", integer(-1, 9)),
    "compression.lz4.level": Config(Type.INT, "9", integer(1, 17)),
    "compression.zstd.level": Config(Type.INT, "3", integer(-131_072, 22)),
    "compression.type": Config(
        Type.STRING, "producer", _one_of("producer", "uncompressed", "gzip", "snappy", "lz4", "zstd")
    ),
    "file.delete.delay.ms": Config(Type.LONG, "60000", integer(0)),
    "flush.messages": Config(Type.LONG, str(LONG_MAX), integer(1)),
    "flush.ms": Config(Type.LONG, str(LONG_MAX), integer(0)),
    "follower.replication.throttled.replicas": Config(Type.LIST, "", _replicas),
    "index.interval.bytes": Config(Type.INT, "4096", integer(0)),
    "leader.replication.throttled.replicas": Config(Type.LIST, "", _replicas),
    "min.insync.replicas": Config(Type.INT, "1", integer(1)),
    "preallocate": Config(Type.BOOLEAN, "false", _one_of("true", "false")),
    "segment.index.bytes": Config(Type.INT, "10485760", integer(4)),
    "segment.jitter.ms": Config(Type.LONG, "0", integer(0)),
    "unclean.leader.election.enable": Config(Type.BOOLEAN, "false", _one_of("true", "false")),
    # Tiered storage; see `_local_limits`. As in Kafka, -2 means the same limit as for the whole topic
    "local.retention.bytes": Config(Type.LONG, "-2", integer(-2)),
    "local.retention.ms": Config(Type.LONG, "-2", integer(-2)),
    "remote.log.copy.disable": Config(Type.BOOLEAN, "false", _one_of("true", "false")),
    "remote.log.delete.on.disable": Config(Type.BOOLEAN, "false", _one_of("true", "false")),
    "remote.storage.enable": Config(Type.BOOLEAN, "false", _one_of("true", "false")),
}


class TopicConfigs:
    """The configs of one topic, or of a new one, on a broker with a record size limit."""

    def __init__(self, topic: TopicView | None, record_limit_bytes: int) -> None:
        self._settings = _DEFAULTS if topic is None else topic.settings
        self._record_limit_bytes = record_limit_bytes
        policy = (self._settings.attributes or {}).get(ATTRIBUTE_PREFIX + "cleanup.policy")
        # An empty cleanup policy is in effect only while no other protocol has changed the settings behind it.
        self._has_no_cleanup = policy == "" and all(
            getattr(self._settings, setting, "") == value for setting, value in _NO_CLEANUP.items()
        )

    def default(self, name: str) -> str:
        config = _config(name)
        if config.setting == "max_record_bytes":
            return str(self._record_limit_bytes)
        return config.show(getattr(_DEFAULTS, config.setting)) if config.setting else config.default

    def overrides(self) -> dict[str, str]:
        """Return the configs that were set on the topic, through Kafka or as Plait settings."""
        overrides = {}
        attributes = self._settings.attributes or {}
        for name, config in CONFIGS.items():
            given = attributes.get(ATTRIBUTE_PREFIX + name)
            # Under an empty cleanup policy, the settings are those of _NO_CLEANUP, and only the attributes count.
            is_suspended = self._has_no_cleanup and config.setting in _NO_CLEANUP
            if isinstance(given, str) and (is_suspended or self._is_in_effect(name, given)):
                overrides[name] = given
            elif config.setting and not is_suspended:  # the setting may have been set through another protocol
                default = getattr(_DEFAULTS, config.setting)
                value = getattr(self._settings, config.setting, default)
                if value != default:
                    overrides[name] = config.show(value)
        limits = {setting: getattr(self._settings, setting, None) for setting in _LOCAL_LIMITS.values()}
        if _local_limits(overrides) != limits:
            # Another protocol has changed the local limits, so derive the tiering configs from the settings.
            overrides = {name: text for name, text in overrides.items() if name not in _TIERING}
            overrides |= {name: str(limits[setting]) for name, setting in _LOCAL_LIMITS.items() if limits[setting]}
            if any(limits.values()):
                overrides[_TIERED] = "true"
        return overrides

    def to_settings(self, changes: Mapping[str, str | None]) -> dict[str, Any]:
        """Return the settings that apply `changes`, where None restores the default. Raises KafkaError."""
        settings = {}
        attributes = dict(self._settings.attributes or {})
        # The attribute CREATED says whether Kafka created the topic. While it is missing, a topic with any Kafka
        # config counts as Kafka's. So record the answer before this request adds configs to the topic.
        attributes.setdefault(CREATED, kafka_configs.created_by_kafka(attributes))
        # The cleanup policy and the retention limits depend on each other. So add the current values of those
        # that the request leaves out, and translate them together.
        if changes and (self._has_no_cleanup or "cleanup.policy" in changes):
            current = self.overrides()
            related = {
                name: current.get(name) for name, config in CONFIGS.items() if config.setting in _NO_CLEANUP
            }
            changes = {**related, **changes}
        # The tiering configs are also translated together.
        has_tiering = not _TIERING.isdisjoint(changes)
        if has_tiering:
            changes = {name: self.overrides().get(name) for name in sorted(_TIERING)} | dict(changes)
        for name, text in changes.items():
            setting = _config(name).setting
            if text is None:
                attributes.pop(ATTRIBUTE_PREFIX + name, None)
                value = getattr(_DEFAULTS, setting, None)
            else:
                value = self._parse(name, text)
                attributes[ATTRIBUTE_PREFIX + name] = described(CONFIGS[name].kind, text)
            if setting:
                settings[setting] = value
        limits = _local_limits({name: attributes.get(ATTRIBUTE_PREFIX + name) for name in _TIERING})
        if has_tiering:  # send only the local limits that change
            settings |= {
                key: value for key, value in limits.items() if value != getattr(self._settings, key, None)
            }
        if settings.get("cleanup") == "":  # an empty cleanup.policy
            settings |= _NO_CLEANUP
        if changes:
            settings["attributes"] = attributes
        return settings

    def _is_in_effect(self, name: str, text: str) -> bool:
        """Return whether a stored config still matches its setting, which other clients can change."""
        setting = CONFIGS[name].setting
        try:
            return not setting or self._parse(name, text) == getattr(self._settings, setting, None)
        except KafkaError:
            return False

    def _parse(self, name: str, text: str) -> Any:
        config = CONFIGS[name]
        limit_bytes = self._record_limit_bytes
        try:
            value = config.parse(text.strip())
            if config.setting == "max_record_bytes":
                return max(1, min(value, limit_bytes))  # clamped to the broker's range instead of refused
            return value
        except ValueError as error:
            raise KafkaError(Code.INVALID_CONFIG, f"config {name} must be {error}, not {text!r:.100}") from None


def _local_limits(configs: Mapping[str, object]) -> dict[str, int | None]:
    """Return the settings for Kafka's tiering configs.

    Kafka can tier a topic and also keep all its records on the nodes. Plait tiers only a topic with a local limit,
    so such a topic gets a limit of a century.
    """
    limits: dict[str, int | None] = dict.fromkeys(_LOCAL_LIMITS.values())
    if configs.get(_TIERED) != "true" or configs.get("remote.log.copy.disable") == "true":
        return limits
    parse_limit = _limit(-2)
    for name, setting in _LOCAL_LIMITS.items():
        with suppress(ValueError):  # a config that is not set leaves its limit None
            limits[setting] = parse_limit(str(configs.get(name)))
    if not any(limits.values()):
        limits["local_retention_ms"] = _CENTURY_MS
    return limits


def new_topic_settings(request: Request, given: Mapping[str, str | None]) -> dict[str, Any]:
    """Return the settings of a topic that this request creates. Raises KafkaError.

    The broker accepts a repeated creation only with equal settings. These include a random id, so this request's
    own retry succeeds, while another request is told that the topic exists.
    """
    settings = TopicConfigs(None, request.broker.limits.max_record_bytes).to_settings(given)
    created = {CREATED: request.session.env.random.randbytes(8).hex()}
    settings["attributes"] = settings.get("attributes", {}) | created
    return settings


def _config(name: str) -> Config:
    if name not in CONFIGS:
        # Suggest only for typos: a name with another word, such as remote.retention.ms, means something else.
        similar = [known for known in CONFIGS if known.count(".") == name.count(".")]
        close = get_close_matches(name[:100], similar, n=1, cutoff=0.9)
        hint = f"did you mean {close[0]}?" if close else "remove it"
        raise KafkaError(Code.INVALID_CONFIG, f"topic config {name!r:.100} is unknown or unsupported; {hint}")
    return CONFIGS[name]
