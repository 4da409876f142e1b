"""The settings of a topic and of a queue: what there is, what it may be, and what it is when not given.

    mapping from a user ──from_mapping──> TopicSettings | QueueSettings ──to_mapping──> mapping for a description

Each field carries its rule, so that a setting is written down in one place. None means "no limit".
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, fields
from difflib import get_close_matches
from typing import Any, Literal

from cluster.model.features import DEPTH_FEATURE, FIRST_FEATURE, SPECIALS_FEATURE
from cluster.model.names import check_queue_name
from cluster.placement.placer import REPLICAS_MAX
from plait.wire.errors import NameInvalid, SettingInvalid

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

PARTITIONS_MAX = 1_024
"""Partitions of one topic or queue."""
RETENTION_MS_DEFAULT = 7 * 24 * 3_600_000
"""How long a topic keeps its records unless it says otherwise."""
TOMBSTONE_MS_DEFAULT = 24 * 3_600_000
"""How long a compacted topic keeps tombstones unless it says otherwise (as Kafka)."""
RECORD_BYTES_DEFAULT = 1_048_576
"""Largest record that a broker takes unless it is told otherwise."""
RECORD_BYTES_MAX = 64 * 1_048_576
"""Largest record that any broker or topic can be set to take."""
LEASE_MS_DEFAULT = 30_000
"""How long a consumer has a record to itself unless the queue says otherwise."""
LEASE_MS_MIN = 10
"""Shortest lease: below it the broker would do nothing but take records back."""
LEASE_MS_MAX = 12 * 3_600_000
"""Longest lease (as Amazon SQS's longest visibility timeout)."""
DELIVERIES_MAX = 1_000_000
"""Largest `max_deliveries`."""
DEDUP_WINDOW_MS_DEFAULT = 300_000
"""How long a queue remembers a deduplication id unless it says otherwise (as Amazon SQS)."""
DEDUP_WINDOW_MS_MAX = 24 * 3_600_000
"""Longest `dedup_window_ms`."""
SPAN_MS_MAX = 2**53
"""Longest `delay_ms` and `message_ttl_ms` (285,000 years)."""
QUANTITY_MAX = 2**60
"""Largest value of a setting that counts records, bytes or milliseconds without a bound of its own."""

CHANGED_OTHERWISE = {
    "partitions": "use `resize`, which gives it more",
    "replicas": "use `resize`",
    "exclusive": "make another queue",
}
"""Settings of something that is there already which `settings_changed` leaves alone, and what to do instead."""

OF_SUBSCRIPTIONS = ("max_deliveries", "dead_letter")
"""Settings that a topic can have from an earlier version, and that do nothing there: each of its shared
subscriptions has its own."""

CONNECTION = re.compile(r"[0-9]{1,19}\.[0-9]{1,19}\.[!-~]{1,100}")
"""A connection: its node, which life of that, and the name that it has there."""

Check = Callable[[str, Any], Any]


def whole(low: int, high: int, unit: str, *, optional: bool = False) -> Check:
    """The rule of a setting that is a whole number; None is one of its values if it is `optional`."""

    def check(name: str, value: Any) -> Any:
        if value is None and optional:
            return None
        # True and 1.0 are equal to 1, but whoever wrote them meant something else
        if type(value) is not int:
            raise SettingInvalid(f"setting {name} must be a whole number of {unit}, not {value!r}")
        if not low <= value <= high:
            raise SettingInvalid(f"setting {name} must be between {low:,} and {high:,} {unit}, not {value:,}")
        return value

    return check


def _one_of(choices: tuple[str, ...]) -> Check:
    def check(name: str, value: Any) -> Any:
        if value not in choices:
            raise SettingInvalid(f"setting {name} must be one of {', '.join(choices)}, not {value!r}")
        return value

    return check


def yes_or_no(name: str, value: Any) -> Any:
    """The rule of a setting that is true or false."""
    if type(value) is not bool:
        raise SettingInvalid(f"setting {name} must be true or false, not {value!r}")
    return value


def _connection(name: str, value: Any) -> Any:
    if value is None or value is False:
        return None
    if type(value) is not str or not CONNECTION.fullmatch(value):
        raise SettingInvalid(f"setting {name} must be true, false, or a connection as a description names it")
    return value


def _queue_name(name: str, value: Any) -> Any:
    if value is None:
        return None
    try:
        return check_queue_name(value)
    except NameInvalid as error:
        raise SettingInvalid(f"setting {name}: {error.message}")


def _setting(default: Any, check: Check, since: int = FIRST_FEATURE) -> Any:
    return field(default=default, metadata={"check": check, "since": since})


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicSettings:
    """Settings of a topic: records stay until they are too old or too many."""

    partitions: int = _setting(1, whole(1, PARTITIONS_MAX, "partitions"))
    replicas: int | None = _setting(None, whole(1, REPLICAS_MAX, "replicas", optional=True))
    """Copies of each partition, on as many nodes; None: three, or as many as there are nodes."""
    retention_ms: int | None = _setting(
        RETENTION_MS_DEFAULT, whole(1, QUANTITY_MAX, "milliseconds", optional=True)
    )
    """Age at which records go; None keeps them for ever."""
    retention_bytes: int | None = _setting(None, whole(1, QUANTITY_MAX, "bytes", optional=True))
    """Bytes per partition beyond which the oldest records go."""
    cleanup: Cleanup = _setting("delete", _one_of(CLEANUPS), DEPTH_FEATURE)  # noqa: RUF009 - a field() in the end
    """What goes: records that are too old or too many, those that a newer one of their key replaces, or both."""
    tombstone_ms: int = _setting(TOMBSTONE_MS_DEFAULT, whole(0, QUANTITY_MAX, "milliseconds"), DEPTH_FEATURE)
    """How long a record without a value stays when compaction has taken what it replaces."""
    compact_lag_ms: int = _setting(0, whole(0, QUANTITY_MAX, "milliseconds"), DEPTH_FEATURE)
    """Age below which records are not compacted."""
    max_record_bytes: int | None = _setting(None, whole(1, RECORD_BYTES_MAX, "bytes", optional=True))
    """Largest record; None is the broker's own limit."""
    lease_ms: int = _setting(LEASE_MS_DEFAULT, whole(LEASE_MS_MIN, LEASE_MS_MAX, "milliseconds"))
    """How long a consumer of a shared subscription has a record to itself, unless it says otherwise."""
    max_deliveries: int | None = _setting(None, whole(1, DELIVERIES_MAX, "deliveries", optional=True))
    """See OF_SUBSCRIPTIONS."""
    dead_letter: str | None = _setting(None, _queue_name)
    """See OF_SUBSCRIPTIONS."""
    max_publish_bytes_per_s: int | None = _setting(None, whole(1, QUANTITY_MAX, "bytes per second", optional=True))
    """Per partition."""
    max_publish_records_per_s: int | None = _setting(
        None, whole(1, QUANTITY_MAX, "records per second", optional=True)
    )
    """Per partition."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueSettings:
    """Settings of a queue: records stay until they are acknowledged, and what a full queue does."""

    partitions: int = _setting(1, whole(1, PARTITIONS_MAX, "partitions"))
    replicas: int | None = _setting(None, whole(1, REPLICAS_MAX, "replicas", optional=True))
    """Copies of each partition, on as many nodes; None: three, or as many as there are nodes."""
    max_record_bytes: int | None = _setting(None, whole(1, RECORD_BYTES_MAX, "bytes", optional=True))
    """Largest record; None is the broker's own limit."""
    lease_ms: int = _setting(LEASE_MS_DEFAULT, whole(LEASE_MS_MIN, LEASE_MS_MAX, "milliseconds"))
    leases: Leases = _setting("durable", _one_of(LEASES), DEPTH_FEATURE)  # noqa: RUF009 - a field() in the end
    """Written into the log before a message goes out; or "soft": known to the leader, at first."""
    max_deliveries: int | None = _setting(None, whole(1, DELIVERIES_MAX, "deliveries", optional=True))
    max_backlog_records: int | None = _setting(None, whole(1, QUANTITY_MAX, "records", optional=True))
    """Per partition."""
    max_backlog_bytes: int | None = _setting(None, whole(1, QUANTITY_MAX, "bytes", optional=True))
    """Per partition."""
    overflow: Overflow = _setting("refuse", _one_of(OVERFLOWS))  # noqa: RUF009 - a field() in the end
    """What a publish meets when the backlog is full."""
    dead_letter: str | None = _setting(None, _queue_name)
    """The queue or topic that takes what this one gives up."""
    delay_ms: int = _setting(0, whole(0, SPAN_MS_MAX, "milliseconds"), SPECIALS_FEATURE)
    """How long a message waits before it is delivered, unless it says otherwise."""
    message_ttl_ms: int | None = _setting(
        None, whole(0, SPAN_MS_MAX, "milliseconds", optional=True), SPECIALS_FEATURE
    )
    """How long a message can be delivered, unless it says something shorter; None: always."""
    expired: Expired = _setting("drop", _one_of(EXPIRED), SPECIALS_FEATURE)  # noqa: RUF009 - a field() in the end
    """What becomes of a message that has expired."""
    dedup_window_ms: int = _setting(
        DEDUP_WINDOW_MS_DEFAULT, whole(1, DEDUP_WINDOW_MS_MAX, "milliseconds"), SPECIALS_FEATURE
    )
    """How long a deduplication id is remembered."""
    max_publish_bytes_per_s: int | None = _setting(None, whole(1, QUANTITY_MAX, "bytes per second", optional=True))
    """Per partition."""
    max_publish_records_per_s: int | None = _setting(
        None, whole(1, QUANTITY_MAX, "records per second", optional=True)
    )
    """Per partition."""
    max_deliver_records_per_s: int | None = _setting(
        None, whole(1, QUANTITY_MAX, "records per second", optional=True), DEPTH_FEATURE
    )
    """To all consumers together, per partition."""
    paused: bool = _setting(False, yes_or_no, DEPTH_FEATURE)
    """It takes messages and delivers none."""
    single_active_consumer: bool = _setting(False, yes_or_no, DEPTH_FEATURE)
    """One consumer is served, the others wait until it has gone."""
    auto_delete: bool = _setting(False, yes_or_no, DEPTH_FEATURE)
    """It is deleted when its last consumer has gone."""
    expires_ms: int | None = _setting(None, whole(1, SPAN_MS_MAX, "milliseconds", optional=True), DEPTH_FEATURE)
    """It is deleted when nobody has used it for so long."""
    exclusive: str | None = _setting(None, _connection, DEPTH_FEATURE)
    """The connection that it belongs to, and goes with; True asks for the one that creates it."""


Settings = TopicSettings | QueueSettings

_CLASSES: dict[Kind, type[TopicSettings] | type[QueueSettings]] = {"topic": TopicSettings, "queue": QueueSettings}


def check_kind(kind: str) -> Kind:
    """The kind, if there is such a one. Raises SettingInvalid."""
    for known in KINDS:
        if kind == known:
            return known
    raise SettingInvalid(f"kind must be one of {', '.join(KINDS)}, not {kind!r}")


def known_settings(kind: Kind) -> list[str]:
    """Names of all settings of a topic or queue, in the order of their declaration."""
    return [each.name for each in fields(_CLASSES[kind])]


def settings_from(kind: str, mapping: Mapping[str, Any], record_limit_bytes: int = RECORD_BYTES_MAX) -> Settings:
    """What the mapping asks for, with defaults for the rest.

    `record_limit_bytes` is the broker's own limit, which no topic may go beyond. Raises SettingInvalid for a
    key that is unknown (naming the nearest known one) and for a value out of range.
    """
    checked_kind = check_kind(kind)
    cls = _CLASSES[checked_kind]
    checks: dict[str, Check] = {each.name: each.metadata["check"] for each in fields(cls)}
    values: dict[str, Any] = {}
    for name, value in mapping.items():
        if name not in checks:
            raise SettingInvalid(_unknown(checked_kind, name))
        values[name] = checks[name](name, value)
    settings = cls(**values)
    _check_together(settings, record_limit_bytes)
    return settings


def check_effect(kind: str, values: Mapping[str, Any]) -> None:
    """Raises SettingInvalid for what somebody asks for and would not get. Apart from `settings_from`, which reads
    what earlier versions have stored."""
    for name in OF_SUBSCRIPTIONS:
        if kind == "topic" and values.get(name) is not None:
            raise SettingInvalid(
                f"setting {name} is one of a topic's shared subscriptions, not of the topic; nothing was done: "
                "give it to each subscription when that is made"
            )


def settings_changed(
    kind: Kind, settings: Settings, values: Mapping[str, Any], record_limit_bytes: int = RECORD_BYTES_MAX
) -> Settings:
    """The same settings but for those that have other values now. Raises SettingInvalid, as `settings_from`."""
    for name in values:
        if name in CHANGED_OTHERWISE:
            raise SettingInvalid(
                f"setting {name} is not changed like the others; nothing was changed: {CHANGED_OTHERWISE[name]}"
            )
    return settings_from(kind, settings_to_mapping(settings) | dict(values), record_limit_bytes)


def settings_to_mapping(settings: Settings) -> dict[str, Any]:
    """Every setting with its value; `settings_from` makes the same settings of it."""
    return {each.name: getattr(settings, each.name) for each in fields(settings)}


def settings_to_store(settings: Settings) -> dict[str, Any]:
    """The same without those that older versions do not know and that are as if there were none."""
    return {
        each.name: value
        for each in fields(settings)
        if (value := getattr(settings, each.name)) != each.default or not each.metadata["since"]
    }


def feature_of_settings(kind: str, mapping: Mapping[str, Any]) -> int:
    """What all nodes must know before something is created with these settings (cluster/model/features.py)."""
    known = fields(_CLASSES[kind]) if kind in KINDS else ()
    return max((each.metadata["since"] for each in known if each.name in mapping), default=FIRST_FEATURE)


def record_limit_bytes(settings: Settings, broker_limit_bytes: int) -> int:
    """The largest record that may be published to what has these settings."""
    own = settings.max_record_bytes
    return broker_limit_bytes if own is None else min(own, broker_limit_bytes)


def _check_together(settings: Settings, broker_limit_bytes: int) -> None:
    own = settings.max_record_bytes
    if own is not None and own > broker_limit_bytes:
        raise SettingInvalid(
            f"setting max_record_bytes is {own:,}, but this broker takes records of at most {broker_limit_bytes:,}"
        )
    if isinstance(settings, QueueSettings) and settings.overflow == "dead-letter" and settings.dead_letter is None:
        raise SettingInvalid(
            "setting overflow is dead-letter: setting dead_letter must name the queue that takes them"
        )
    if isinstance(settings, QueueSettings) and settings.expired == "dead-letter" and settings.dead_letter is None:
        raise SettingInvalid(
            "setting expired is dead-letter: setting dead_letter must name the queue that takes them"
        )


def _unknown(kind: Kind, name: object) -> str:
    if not isinstance(name, str):
        return f"the name of a setting must be a text, not {name!r}"
    other: Kind = "queue" if kind == "topic" else "topic"
    if name in known_settings(other):
        return f"setting {name} is one of a {other}, not of a {kind}"
    near = get_close_matches(name, known_settings(kind), n=1, cutoff=0.5)
    hint = f"did you mean {near[0]}?" if near else f"known are {', '.join(known_settings(kind))}"
    return f"a {kind} has no setting {name!r}: {hint}"
