"""Topic and queue settings.

Each field declares its default, validator and feature level. For limits, None means unlimited.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import Field, dataclass, field, fields
from difflib import get_close_matches
from functools import cache
from typing import Any, Literal

from cluster.model.attribute_levels import ATTRIBUTE_LEVELS
from cluster.model.features import (
    FIRST_FEATURE,
    FLOOR,
    LEVEL_4,
    LEVEL_5,
    LEVEL_6,
    LEVEL_7,
    LEVEL_8,
    LEVEL_9,
    LEVEL_10,
    LEVEL_11,
)
from cluster.model.kafka_configs import Attributes as Attributes
from cluster.model.level_rules import PLAIN, Keys, OneOf, Rule, When
from cluster.model.names import NAME_LEVEL, RACK_CHARACTERS_MAX, check_queue_name
from cluster.model.rules import NO_RULES, Rules, queue_rules, topic_rules
from plait.wire.errors import NameInvalid, SettingInvalid
from plait.wire.headers.delivery import PRIORITY_MAX
from plait.wire.names import NAME_BYTES_MAX
from plait.wire.setting_limits import DELIVERIES_MAX, QUANTITY_MAX, RATE_MIN_PER_S, RECORD_BYTES_MAX
from plait.wire.setting_limits import PARTITIONS_MAX as PARTITIONS_MAX
from plait.wire.setting_limits import REPLICAS_MAX as REPLICAS_MAX
from plait.wire.tenants import FAIR_BY_FORMS, is_valid_fair_by

Kind = Literal["topic", "queue"]
KINDS: tuple[Kind, ...] = ("topic", "queue")

Expired = Literal["drop", "dead-letter"]
EXPIRED: tuple[Expired, ...] = ("drop", "dead-letter")

Leases = Literal["durable", "soft"]
LEASES: tuple[Leases, ...] = ("durable", "soft")

Overflow = Literal["refuse", "block", "drop-oldest", "dead-letter"]
OVERFLOWS: tuple[Overflow, ...] = ("refuse", "block", "drop-oldest", "dead-letter")

Cleanup = Literal["delete", "compact", "compact,delete"]
CLEANUPS: tuple[Cleanup, ...] = ("delete", "compact", "compact,delete")

Timestamps = Literal["create", "append"]
TIMESTAMPS: tuple[Timestamps, ...] = ("create", "append")

LEVEL_6_PARTITIONS_MAX = 1_024
"""Replay only: the limit in logs from below feature level 7."""
RETENTION_MS_DEFAULT = 7 * 24 * 3_600_000
TOMBSTONE_MS_DEFAULT = 24 * 3_600_000
"""Default tombstone retention of a compacted topic, as in Kafka."""
LEASE_MS_DEFAULT = 30_000
"""Default lease duration (visibility timeout)."""
LEASE_MS_MIN = 10
"""Minimum lease duration. Shorter leases would keep the broker busy requeueing."""
LEASE_MS_MAX = 12 * 3_600_000
"""Maximum lease duration, equal to Amazon SQS's maximum visibility timeout."""
DEDUP_WINDOW_MS_DEFAULT = 300_000
"""Default deduplication window, as in Amazon SQS."""
DEDUP_WINDOW_MS_MAX = 24 * 3_600_000
DURATION_MS_MAX = 2**53
"""Longest `delay_ms` and `message_ttl_ms` (285,000 years)."""
ATTRIBUTES_BYTES_MAX = 32_768
"""Maximum size of the `attributes` of a topic or queue, as JSON. An SQS queue's policy and 50 tags fit."""

UNCHANGEABLE = {
    "partitions": "use `resize` to add partitions",
    "replicas": "use `resize`",
    "exclusive": "create another queue",
}
"""Settings that `settings_changed` rejects, with the advice for the error message."""

SUBSCRIPTION_ONLY = ("max_deliveries", "dead_letter")
"""Subscription settings that earlier versions may have stored on a topic, where they have no effect."""

LATER_FOR_TOPICS = {"dedup_window_ms": LEVEL_11}
"""The feature levels of the settings that topics got after queues."""

CONNECTION = re.compile(r"[0-9]{1,19}\.[0-9]{1,19}\.[!-~]{1,100}")
"""The format of a connection id: `node.incarnation.name`."""

Check = Callable[[str, Any], Any]


@dataclass(frozen=True, slots=True)
class IntegerCheck:
    """The validator of an integer setting. If `optional`, None is also valid."""

    low: int
    high: int
    unit: str
    optional: bool = False

    def __call__(self, name: str, value: Any) -> Any:
        if value is None and self.optional:
            return None
        # True and 1.0 equal 1, but are probably mistakes.
        if self.unit == "flag" and (type(value) is not int or value not in (0, 1)):
            raise SettingInvalid(f"setting {name} must be 0 or 1, not {value!r}")
        if type(value) is not int:
            raise SettingInvalid(f"setting {name} must be a whole number of {self.unit}, not {value!r}")
        if not self.low <= value <= self.high:
            raise SettingInvalid(
                f"setting {name} must be between {self.low:,} and {self.high:,} {self.unit}, not {value:,}"
            )
        return value


def _one_of(choices: tuple[str, ...]) -> Check:
    def check(name: str, value: Any) -> Any:
        if value not in choices:
            raise SettingInvalid(f"setting {name} must be one of {', '.join(choices)}, not {value!r}")
        return value

    return check


def check_boolean(name: str, value: Any) -> Any:
    if type(value) is not bool:
        raise SettingInvalid(f"setting {name} must be true or false, not {value!r}")
    return value


def _connection(name: str, value: Any) -> Any:
    """Check `exclusive`. A client may pass True, but by now that has been replaced with its connection's id."""
    if value is None or value is False:
        return None
    if type(value) is not str or not CONNECTION.fullmatch(value):
        raise SettingInvalid(f"setting {name} must be true, false, or a connection id from a queue description")
    return value


def _attributes(name: str, value: Any) -> Any:
    if value is None:
        return None
    if type(value) is not dict or not all(_is_attribute(key, item) for key, item in value.items()):
        raise SettingInvalid(
            f"setting {name} must map names to text, 64-bit whole numbers, true or false, not {value!r:.100}"
        )
    size_bytes = len(json.dumps(value))
    if size_bytes > ATTRIBUTES_BYTES_MAX:
        raise SettingInvalid(f"setting {name} has {size_bytes:,} bytes; at most {ATTRIBUTES_BYTES_MAX:,} fit")
    return dict(sorted(value.items())) or None


def _is_attribute(key: object, value: object) -> bool:
    is_number = isinstance(value, int) and -(2**63) <= value < 2**63  # includes True and False
    return isinstance(key, str) and (is_number or isinstance(value, str))


def check_optional_queue(name: str, value: Any) -> Any:
    if value is None:
        return None
    try:
        return check_queue_name(value)
    except NameInvalid as error:
        raise SettingInvalid(f"setting {name}: {error.message}")


def check_fair_by(name: str, value: Any) -> Any:
    if value is not None and not is_valid_fair_by(value):
        raise SettingInvalid(f"setting {name} must be {FAIR_BY_FORMS}, such as header:tenant, not {value!r:.100}")
    return value


def _has_unknown_character(value: object) -> bool:
    return isinstance(value, str) and is_valid_fair_by(value) and not value.isprintable()


FAIR_BY_VALUES = When("with a character that the node's Python does not know", _has_unknown_character, LEVEL_10)
"""Replay only: the logs of 0.4.0 may hold such a header name, which that release refused."""


def check_rate(name: str, value: Any) -> Any:
    if value is None:
        return None
    if type(value) not in (int, float) or not RATE_MIN_PER_S <= value <= QUANTITY_MAX:
        raise SettingInvalid(
            f"setting {name} must be a number of records per second between {RATE_MIN_PER_S:f} and "
            f"{QUANTITY_MAX:,}, such as 20 or 0.5, not {value!r:.100}"
        )
    return int(value) if value == int(value) else value


FRACTIONAL_RATES = When("with a decimal point", lambda value: type(value) is float, LEVEL_11)


def rate_interval_ns(rate_per_s: float | None) -> int:
    """Return the time between deliveries under a rate limit, or 0 without one."""
    return 0 if rate_per_s is None else max(1, int(1e9 / rate_per_s))


def check_rack(name: str, value: Any) -> Any:
    if type(value) is int and 0 <= value <= QUANTITY_MAX:  # some clouds number their zones
        return str(value)
    if value is not None and (type(value) is not str or not 1 <= len(value) <= RACK_CHARACTERS_MAX):
        raise SettingInvalid(
            f"setting {name} must be a rack's name, as text of 1 to {RACK_CHARACTERS_MAX} characters, "
            f"not {value!r:.100}"
        )
    return value


def _optional_short_text(name: str, value: Any) -> Any:
    if value is not None and (type(value) is not str or len(value.encode(errors="replace")) > NAME_BYTES_MAX):
        raise SettingInvalid(f"setting {name} must be text of at most {NAME_BYTES_MAX} bytes, not {value!r:.100}")
    return value


def _setting(default: Any, check: Check, since: int, *, policy: str | None = "own", values: Rule = PLAIN) -> Any:
    """Declare a setting that needs the feature level `since`. Some `values` may need a higher one.

    `policy` says which value applies if both the client and a policy set it: the client's "own", or the "lower" of
    the two. With None, policies cannot set it.
    """
    return field(default=default, metadata={"check": check, "since": since, "policy": policy, "values": values})


def _limit(default: int | None, low: int, high: int, unit: str, since: int) -> Any:
    """Declare an optional limit. If both the client and a policy set it, the lower value applies."""
    return _setting(default, IntegerCheck(low, high, unit, optional=True), since, policy="lower")


def _choice(default: str, choices: tuple[str, ...], since: int) -> Any:
    """Declare a setting whose choices all need the level `since`. A test pins them."""
    return _setting(default, _one_of(choices), since, values=OneOf(dict.fromkeys(choices, since)))


def _is_beyond_level_6(partitions: object) -> bool:
    # An invalid count needs no feature level. It is refused when the settings are validated.
    return isinstance(partitions, int) and LEVEL_6_PARTITIONS_MAX < partitions <= PARTITIONS_MAX


PARTITIONS_LEVEL = When(f"above {LEVEL_6_PARTITIONS_MAX}", _is_beyond_level_6, LEVEL_7)


class _WithRules:
    __slots__ = ("rules",)
    rules: Rules
    """Derived from `attributes`. It is not a dataclass field, so it is neither stored nor compared."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicSettings(_WithRules):
    """Settings of a topic, which keeps records until retention or compaction removes them."""

    partitions: int = _setting(
        1, IntegerCheck(1, PARTITIONS_MAX, "partitions"), FIRST_FEATURE, policy=None, values=PARTITIONS_LEVEL
    )
    """The number of partitions, which can only grow. Order holds within one."""
    replicas: int | None = _setting(
        None, IntegerCheck(1, REPLICAS_MAX, "replicas", optional=True), FIRST_FEATURE, policy=None
    )
    """The replication factor. None uses the cluster default, capped at the number of nodes."""
    retention_ms: int | None = _limit(RETENTION_MS_DEFAULT, 1, QUANTITY_MAX, "milliseconds", FIRST_FEATURE)
    """Age at which records are deleted. None keeps them forever."""
    retention_bytes: int | None = _limit(None, 1, QUANTITY_MAX, "bytes", FIRST_FEATURE)
    """Partition size above which the oldest records are deleted."""
    local_retention_ms: int | None = _setting(
        None, IntegerCheck(1, QUANTITY_MAX, "milliseconds", optional=True), LEVEL_8, policy=None
    )
    """Age at which archived records leave the nodes. Readers then get them from the archive."""
    local_retention_bytes: int | None = _setting(
        None, IntegerCheck(1, QUANTITY_MAX, "bytes", optional=True), LEVEL_8, policy=None
    )
    """Partition size above which the oldest archived records leave the nodes."""
    cleanup: Cleanup = _choice("delete", CLEANUPS, LEVEL_5)  # noqa: RUF009 - returns a field()
    """The cleanup policy: retention by age and size, compaction by key, or both."""
    tombstone_ms: int = _setting(TOMBSTONE_MS_DEFAULT, IntegerCheck(0, QUANTITY_MAX, "milliseconds"), LEVEL_5)
    """How long a tombstone is kept after compaction has removed the records it replaces."""
    compact_lag_ms: int = _setting(0, IntegerCheck(0, QUANTITY_MAX, "milliseconds"), LEVEL_5)
    """Age below which records are not compacted."""
    max_record_bytes: int | None = _limit(None, 1, RECORD_BYTES_MAX, "bytes", FIRST_FEATURE)
    """The record size limit. None uses the broker's limit."""
    lease_ms: int = _setting(
        LEASE_MS_DEFAULT, IntegerCheck(LEASE_MS_MIN, LEASE_MS_MAX, "milliseconds"), FIRST_FEATURE
    )
    """Default lease duration for consumers of shared subscriptions."""
    max_deliveries: int | None = _setting(
        None, IntegerCheck(1, DELIVERIES_MAX, "deliveries", optional=True), FIRST_FEATURE, policy=None
    )
    """Ignored on a topic, and kept only to read older data. Set it on each subscription instead."""
    dead_letter: str | None = _setting(None, check_optional_queue, FIRST_FEATURE, policy=None, values=NAME_LEVEL)
    """Ignored on a topic, and kept only to read older data. Set it on each subscription instead."""
    max_publish_bytes_per_s: int | None = _limit(None, 1, QUANTITY_MAX, "bytes per second", FIRST_FEATURE)
    """Publish rate limit per partition."""
    max_publish_records_per_s: int | None = _limit(None, 1, QUANTITY_MAX, "records per second", FIRST_FEATURE)
    """Publish rate limit per partition."""
    timestamps: Timestamps = _choice("create", TIMESTAMPS, LEVEL_6)  # noqa: RUF009 - returns a field()
    """Whether records keep the producer's timestamp ("create") or get the time they are stored ("append")."""
    leader_rack: str | None = _setting(None, check_rack, LEVEL_9)
    """The rack that leads the partitions, while it has a healthy replica."""
    dedup_window_ms: int = _setting(
        DEDUP_WINDOW_MS_DEFAULT, IntegerCheck(1, DEDUP_WINDOW_MS_MAX, "milliseconds"), LEVEL_11, policy=None
    )
    """How long a deduplication id is remembered."""
    attributes: Attributes | None = _setting(  # noqa: RUF009 - returns a field()
        None, _attributes, LEVEL_6, policy=None, values=ATTRIBUTE_LEVELS
    )
    """What a client of another protocol declared, such as AMQP arguments. `rules` is derived from it."""

    def __post_init__(self) -> None:
        rules = NO_RULES
        if self.attributes:
            rules = topic_rules(
                self.attributes,
                is_compacted=self.cleanup != "delete",
                keeps_timestamps=self.timestamps == "create",
            )
        object.__setattr__(self, "rules", rules)  # the class is frozen


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueSettings(_WithRules):
    """Settings of a queue, which keeps records until they are acknowledged."""

    partitions: int = _setting(
        1, IntegerCheck(1, PARTITIONS_MAX, "partitions"), FIRST_FEATURE, policy=None, values=PARTITIONS_LEVEL
    )
    """The number of partitions, which can only grow. Order holds within one."""
    replicas: int | None = _setting(
        None, IntegerCheck(1, REPLICAS_MAX, "replicas", optional=True), FIRST_FEATURE, policy=None
    )
    """The replication factor. None uses the cluster default, capped at the number of nodes."""
    max_record_bytes: int | None = _limit(None, 1, RECORD_BYTES_MAX, "bytes", FIRST_FEATURE)
    """The record size limit. None uses the broker's limit."""
    lease_ms: int = _setting(
        LEASE_MS_DEFAULT, IntegerCheck(LEASE_MS_MIN, LEASE_MS_MAX, "milliseconds"), FIRST_FEATURE
    )
    """How long a consumer may hold a message before it is requeued (visibility timeout)."""
    leases: Leases = _choice("durable", LEASES, LEVEL_5)  # noqa: RUF009 - returns a field()
    """Whether a delivery is replicated before it is sent ("durable") or at first only the leader knows ("soft").
    """
    max_deliveries: int | None = _limit(None, 1, DELIVERIES_MAX, "deliveries", FIRST_FEATURE)
    """Deliveries after which a message is dead-lettered or discarded. None means unlimited."""
    max_backlog_records: int | None = _limit(None, 1, QUANTITY_MAX, "records", FIRST_FEATURE)
    """Backlog limit per partition."""
    max_backlog_bytes: int | None = _limit(None, 1, QUANTITY_MAX, "bytes", FIRST_FEATURE)
    """Backlog limit per partition."""
    overflow: Overflow = _choice("refuse", OVERFLOWS, FIRST_FEATURE)  # noqa: RUF009 - returns a field()
    """Overflow policy when the backlog is full."""
    dead_letter: str | None = _setting(None, check_optional_queue, FIRST_FEATURE, values=NAME_LEVEL)
    """The queue or topic that receives this queue's dead letters."""
    dead_letter_exchange: str | None = _setting(None, _optional_short_text, LEVEL_6)
    """The exchange in the queue's namespace that routes its dead letters; "" is the default exchange.

    Expired and evicted messages go there only if `expired` and `overflow` are "dead-letter".
    """
    dead_letter_routing_key: str | None = _setting(None, _optional_short_text, LEVEL_6)
    """The routing key for `dead_letter_exchange`. None keeps each message's own routing keys."""
    dead_letter_namespace: str | None = _setting(None, _optional_short_text, LEVEL_6, policy=None)
    """Set by the broker for a queue in an unregistered namespace, which the queue's key does not identify."""
    delay_ms: int = _setting(0, IntegerCheck(0, DURATION_MS_MAX, "milliseconds"), LEVEL_4)
    """Default delivery delay, which a message can override."""
    message_ttl_ms: int | None = _limit(None, 0, DURATION_MS_MAX, "milliseconds", LEVEL_4)
    """Message TTL, which a message can shorten. None means no expiry."""
    expired: Expired = _choice("drop", EXPIRED, LEVEL_4)  # noqa: RUF009 - returns a field()
    """Whether expired messages are dropped or dead-lettered."""
    dedup_window_ms: int = _setting(
        DEDUP_WINDOW_MS_DEFAULT, IntegerCheck(1, DEDUP_WINDOW_MS_MAX, "milliseconds"), LEVEL_4
    )
    """How long a deduplication id is remembered."""
    max_publish_bytes_per_s: int | None = _limit(None, 1, QUANTITY_MAX, "bytes per second", FIRST_FEATURE)
    """Publish rate limit per partition."""
    max_publish_records_per_s: int | None = _limit(None, 1, QUANTITY_MAX, "records per second", FIRST_FEATURE)
    """Publish rate limit per partition."""
    max_deliver_records_per_s: float | None = _setting(
        None, check_rate, LEVEL_5, policy="lower", values=FRACTIONAL_RATES
    )
    """Delivery rate limit for all partitions and consumers together. It can be below 1."""
    max_deliver_records_per_key_per_s: float | None = _setting(None, check_rate, LEVEL_11, policy="lower")
    """Delivery rate limit for each message key, or for each tenant if `fair_by` is set."""
    paused: bool = _setting(False, check_boolean, LEVEL_5)
    """A paused queue accepts publishes but delivers nothing."""
    single_active_consumer: bool = _setting(False, check_boolean, LEVEL_5)
    """Deliver to one consumer while the others stand by."""
    auto_delete: bool = _setting(False, check_boolean, LEVEL_5)
    """Delete the queue when its last consumer leaves."""
    expires_ms: int | None = _limit(None, 1, DURATION_MS_MAX, "milliseconds", LEVEL_5)
    """Delete the queue after it has been unused for this long."""
    exclusive: str | None = _setting(None, _connection, LEVEL_5, policy=None)
    """The id of the owning connection. The queue is deleted when it closes. Clients pass True for their own."""
    max_priority: int = _setting(PRIORITY_MAX, IntegerCheck(0, PRIORITY_MAX, "levels"), LEVEL_6)
    """A message with a higher priority is delivered as if it had this one. With 0, priorities are ignored."""
    max_age_ms: int | None = _limit(None, 1, DURATION_MS_MAX, "milliseconds", LEVEL_6)
    """Age at which messages are discarded, even if delayed or leased. A change also applies to stored messages."""
    keep_jobs_ms: int = _setting(86_400_000, IntegerCheck(1, DURATION_MS_MAX, "milliseconds"), LEVEL_11)
    """How long a job's status and result are kept after it has ended."""
    keep_jobs_bytes: int = _setting(1 << 30, IntegerCheck(1, QUANTITY_MAX, "bytes"), LEVEL_11)
    """The size of the ended jobs and their results, over all partitions, beyond which the oldest are forgotten."""
    fair_by: str | None = _setting(None, check_fair_by, LEVEL_9, values=FAIR_BY_VALUES)
    """Where a message names its tenant: "key" or "header:NAME". Tenants then take turns."""
    strict_priorities: bool = _setting(False, check_boolean, LEVEL_9)
    """Give an AMQP quorum queue the 32 strict priorities of RabbitMQ 4.3, instead of two that take turns."""
    leader_rack: str | None = _setting(None, check_rack, LEVEL_9)
    """The rack that leads the partitions, while it has a healthy replica."""
    attributes: Attributes | None = _setting(  # noqa: RUF009 - returns a field()
        None, _attributes, LEVEL_6, policy=None, values=ATTRIBUTE_LEVELS
    )
    """What a client of another protocol declared, such as AMQP arguments. `rules` is derived from it."""

    def __post_init__(self) -> None:
        rules = queue_rules(self.attributes, self.strict_priorities) if self.attributes else NO_RULES
        object.__setattr__(self, "rules", rules)


Settings = TopicSettings | QueueSettings

_CLASSES: dict[Kind, type[TopicSettings] | type[QueueSettings]] = {"topic": TopicSettings, "queue": QueueSettings}


def has_dead_letter_target(settings: Settings) -> bool:
    """Return whether a dead-letter queue or exchange is set."""
    has_exchange = isinstance(settings, QueueSettings) and settings.dead_letter_exchange is not None
    return has_exchange or settings.dead_letter is not None


def is_compacted(settings: Settings) -> bool:
    return isinstance(settings, TopicSettings) and settings.cleanup != "delete"


def stamps_append_time(settings: Settings) -> bool:
    return isinstance(settings, TopicSettings) and settings.timestamps == "append"


def local_retention(settings: Settings) -> tuple[int | None, int | None] | None:
    """Return how much of a tiered topic stays on the nodes, as (milliseconds, bytes).

    Returns None if the topic is not tiered, or while a policy makes it a compacted topic.
    """
    if not isinstance(settings, TopicSettings) or settings.cleanup != "delete":
        return None
    limits = (settings.local_retention_ms, settings.local_retention_bytes)
    return limits if any(limits) else None


def check_tiering(new: Settings, has_archive: bool, old: Settings | None = None) -> None:
    """Raise SettingInvalid if `new` has a local retention that cannot work.

    A topic that already has one may keep it without an archive, as after a restore into another cluster.
    """
    if isinstance(new, TopicSettings) and (new.local_retention_ms or new.local_retention_bytes):
        if new.cleanup != "delete":
            raise SettingInvalid(
                "a compacted topic cannot have a local retention: archived records are never rewritten"
            )
        was_tiered = old is not None and local_retention(old) is not None
        if not has_archive and not was_tiered:
            raise SettingInvalid(
                "a local retention needs an archive for the older records; start every node with --archive"
            )


def pinned_node(settings: Settings) -> int:
    """Return the node of the connection that owns an exclusive queue with one replica, and otherwise 0."""
    if isinstance(settings, QueueSettings) and settings.exclusive and settings.replicas == 1:
        node_id, _, _ = settings.exclusive.partition(".")  # see CONNECTION
        return int(node_id)
    return 0


def may_end_by_itself(settings: Settings) -> bool:
    """Return whether the queue can be deleted without a request."""
    if not isinstance(settings, QueueSettings):
        return False
    return bool(settings.auto_delete or settings.expires_ms or settings.exclusive)


def ends_with_node(settings: Settings, node: int) -> bool:
    """Return whether the queue is exclusive to a connection of `node`, and has no dead-letter target.

    A crash of that node then deletes all its messages.
    """
    owner = settings.exclusive if isinstance(settings, QueueSettings) else None
    return owner is not None and owner.startswith(f"{node}.") and not has_dead_letter_target(settings)


def check_kind(kind: str) -> Kind:
    for known in KINDS:
        if kind == known:
            return known
    raise SettingInvalid(f"kind must be one of {', '.join(KINDS)}, not {kind!r}")


def known_settings(kind: Kind) -> list[str]:
    """Return the setting names of a topic or queue in declaration order."""
    return [setting.name for setting in fields(_CLASSES[kind])]


@cache
def _fields(settings: type) -> dict[Any, Field[Any]]:
    return {setting.name: setting for setting in fields(settings)}


def settings_from(kind: str, mapping: Mapping[str, Any], record_limit_bytes: int = RECORD_BYTES_MAX) -> Settings:
    """Validate settings and fill in the defaults.

    `record_limit_bytes` is the broker's limit, which a topic cannot exceed. Raises SettingInvalid for an unknown
    name or an invalid value.
    """
    checked_kind = check_kind(kind)
    cls: type = _CLASSES[checked_kind]
    declared = _fields(cls)
    values: dict[str, Any] = {}
    for name, value in mapping.items():
        if name not in declared:
            raise SettingInvalid(_unknown(checked_kind, name))
        values[name] = declared[name].metadata["check"](name, value)
    settings: Settings = cls(**values)
    _check_consistency(settings, record_limit_bytes)
    return settings


def check_applicable(kind: str, values: Mapping[str, Any]) -> None:
    """Raise SettingInvalid for settings that would have no effect.

    This is separate from `settings_from`, which must accept what earlier versions stored.
    """
    for name in SUBSCRIPTION_ONLY:
        if kind == "topic" and values.get(name) is not None:
            raise SettingInvalid(
                f"setting {name} applies to shared subscriptions, not to the topic; set it on each subscription"
            )


def settings_changed(
    kind: Kind, settings: Settings, values: Mapping[str, Any], record_limit_bytes: int = RECORD_BYTES_MAX
) -> Settings:
    """Return a copy of the settings with `values` applied. Raises SettingInvalid."""
    for name in values:
        if name in UNCHANGEABLE:
            raise SettingInvalid(
                f"setting {name} cannot be changed this way; nothing was changed: {UNCHANGEABLE[name]}"
            )
    return settings_from(kind, settings_to_mapping(settings) | dict(values), record_limit_bytes)


def settings_to_mapping(settings: Settings) -> dict[str, Any]:
    """Return all settings in the form that `settings_from` accepts."""
    return {setting.name: getattr(settings, setting.name) for setting in fields(settings)}


def settings_to_store(settings: Settings) -> dict[str, Any]:
    """Return the settings to persist. Later ones are omitted at their defaults, for the nodes that lack them."""
    stored = {}
    for setting in fields(settings):
        value = getattr(settings, setting.name)
        if value != setting.default or setting.metadata["since"] == FIRST_FEATURE:
            stored[setting.name] = value
    return stored


_NEWEST_DEFAULTS = {
    setting.name: setting.default
    for settings in _CLASSES.values()
    for setting in fields(settings)
    if setting.metadata["since"] > FLOOR
}


def without_newest_defaults(mapping: Mapping[str, Any]) -> dict[str, Any]:
    """Omit the settings above FLOOR that have their defaults. A cluster at that level refuses even their names."""
    return {
        name: value
        for name, value in mapping.items()
        if name not in _NEWEST_DEFAULTS or value != _NEWEST_DEFAULTS[name]
    }


def setting_levels(settings: type) -> Keys:
    """Return the feature levels that a settings dataclass declares for its names and their values."""
    levels = {setting.name: setting_level(setting) for setting in fields(settings)}
    if settings is TopicSettings:  # a command's level cannot depend on the kind, so the catalogue checks these
        levels = {name: level for name, level in levels.items() if name not in LATER_FOR_TOPICS}
    return Keys(levels)


def level_for_kind(kind: str, names: Iterable[str]) -> int:
    """Return the feature level that these settings need only because they are a topic's."""
    levels = [LATER_FOR_TOPICS[name] for name in names if kind == "topic" and name in LATER_FOR_TOPICS]
    return max(levels, default=FIRST_FEATURE)


def setting_level(setting: Field[Any]) -> Rule:
    return [setting.metadata["since"], setting.metadata.get("values", PLAIN)]


def record_limit_bytes(settings: Settings, broker_limit_bytes: int) -> int:
    """Return the effective record size limit of a topic or queue."""
    topic_limit = settings.max_record_bytes
    return broker_limit_bytes if topic_limit is None else min(topic_limit, broker_limit_bytes)


def _check_consistency(settings: Settings, broker_limit_bytes: int) -> None:
    topic_limit = settings.max_record_bytes
    if topic_limit is not None and topic_limit > broker_limit_bytes:
        raise SettingInvalid(
            f"setting max_record_bytes is {topic_limit:,}, but this broker takes records of "
            f"at most {broker_limit_bytes:,}"
        )
    if isinstance(settings, QueueSettings):
        _check_dead_lettering(settings)


def _check_dead_lettering(settings: QueueSettings) -> None:
    for name in ("overflow", "expired"):
        if getattr(settings, name) == "dead-letter" and not has_dead_letter_target(settings):
            raise SettingInvalid(
                f"setting {name} is dead-letter: setting dead_letter must name the dead-letter queue, "
                "or dead_letter_exchange an exchange"
            )
    if settings.dead_letter is not None and settings.dead_letter_exchange is not None:
        raise SettingInvalid("settings dead_letter and dead_letter_exchange are both set; set one of them to none")
    if settings.dead_letter_routing_key is not None and settings.dead_letter_exchange is None:
        raise SettingInvalid("setting dead_letter_routing_key is set: set dead_letter_exchange too")


def _unknown(kind: Kind, name: object) -> str:
    if not isinstance(name, str):
        return f"a setting name must be a string, not {name!r}"
    other: Kind = "queue" if kind == "topic" else "topic"
    if name in known_settings(other):
        is_local_retention = name.startswith("local_")  # only topics have these, so `reason` describes a queue
        reason = ", which deletes each message when it is acknowledged" if is_local_retention else ""
        return f"setting {name} applies to a {other}, not to a {kind}{reason}"
    in_milliseconds = name.removesuffix("_s") + "_ms"  # for "lease" or "lease_s", suggest "lease_ms"
    with_unit = [in_milliseconds] if in_milliseconds in known_settings(kind) else []
    suggestions = with_unit or get_close_matches(name, known_settings(kind), n=1, cutoff=0.5)
    hint = (
        f"did you mean {suggestions[0]}?"
        if suggestions
        else f"valid settings are {', '.join(known_settings(kind))}"
    )
    return f"a {kind} has no setting {name!r}: {hint}"
