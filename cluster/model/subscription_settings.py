"""Settings of shared subscriptions, which deliver a topic's records to competing consumers.

Only the settings in `CHANGEABLE` can change. Subscribing again with different values fails, except that the start
position is ignored.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from typing import Any, Literal

from cluster.model.features import LEVEL_5, LEVEL_7, LEVEL_9, LEVEL_11
from cluster.model.level_rules import PLAIN, OneOf, Record, Rule
from cluster.model.names import NAME_LEVEL
from cluster.model.topic_settings import (
    FAIR_BY_VALUES,
    Check,
    IntegerCheck,
    check_fair_by,
    check_optional_queue,
    check_rate,
)
from plait.wire.errors import AlreadyExists, SettingInvalid
from plait.wire.filters import Filter, filter_from
from plait.wire.setting_limits import DELIVERIES_MAX, QUANTITY_MAX, RATE_LIMITS

Start = str | int
"""Where a subscription starts: "beginning", "end", or an offset."""
_CREATION_ONLY = ("start", "start_ms")
"""Settings that apply only when the subscription is created."""
CHANGEABLE = (
    "max_deliveries",
    "dead_letter",
    "isolation",
    "max_leased",
    "paused",
    "fair_by",
    "ordered",
    *RATE_LIMITS,
)
READ_UNCOMMITTED = "read_uncommitted"
READ_COMMITTED = "read_committed"
ISOLATION_LEVELS = (READ_UNCOMMITTED, READ_COMMITTED)


def _start(name: str, value: Any) -> Any:
    if value in ("beginning", "end") or (type(value) is int and 0 <= value <= QUANTITY_MAX):
        return value
    raise SettingInvalid(f"setting {name} must be beginning, end or an offset, not {value!r:.100}")


def _boolean(name: str, value: Any) -> Any:
    if type(value) is not bool:
        raise SettingInvalid(f"setting {name} must be true or false, not {value!r:.100}")
    return value


def _optional_boolean(name: str, value: Any) -> Any:
    return None if value is None else _boolean(name, value)


def _isolation(name: str, value: Any) -> Any:
    if value is not None and value not in ISOLATION_LEVELS:
        raise SettingInvalid(f"setting {name} must be {' or '.join(ISOLATION_LEVELS)}, not {value!r:.100}")
    return value


def _filter(name: str, value: Any) -> Any:
    return None if value is None else filter_from(value)


def _setting(default: Any, check: Check, since: int, values: Rule = PLAIN) -> Any:
    """Declare a setting. `since` is the feature level that all nodes must have reached before it can be used."""
    return field(default=default, metadata={"check": check, "since": since, "values": values})


@dataclass(frozen=True, slots=True, kw_only=True)
class SubscriptionSettings:
    start: Start = _setting("beginning", _start, LEVEL_5)  # noqa: RUF009 - returns a field()
    """The start position in existing partitions. Partitions added later are read from the beginning."""
    start_ms: int | None = _setting(
        None, IntegerCheck(0, QUANTITY_MAX, "Unix milliseconds", optional=True), LEVEL_5
    )
    """Start at the first record at or after this Unix time. Overrides `start`."""
    durable: bool = _setting(True, _boolean, LEVEL_5)
    """If false, the subscription is deleted when its last consumer leaves."""
    max_deliveries: int | None = _setting(
        None, IntegerCheck(1, DELIVERIES_MAX, "deliveries", optional=True), LEVEL_5
    )
    """Deliveries after which a record is dead-lettered or discarded. None means unlimited."""
    dead_letter: str | None = _setting(None, check_optional_queue, LEVEL_5, NAME_LEVEL)
    """The dead-letter queue. If None, failed records are discarded."""
    filter: Filter | None = _setting(None, _filter, LEVEL_5, Record(Filter))  # noqa: RUF009 - returns a field()
    """If set, only matching records are delivered and the rest are skipped."""
    isolation: Literal["read_uncommitted", "read_committed"] | None = _setting(
        None, _isolation, LEVEL_7, OneOf(dict.fromkeys(ISOLATION_LEVELS, LEVEL_7))
    )
    """The isolation level, for a Kafka share group. With "read_committed", an open transaction holds back later
    records too. Without a level, it holds back only its own records.
    """
    max_leased: int | None = _setting(None, IntegerCheck(1, QUANTITY_MAX, "records", optional=True), LEVEL_7)
    """Maximum unacknowledged records per partition."""
    paused: bool = _setting(False, _boolean, LEVEL_7)
    """A paused subscription keeps its backlog but delivers nothing."""
    fair_by: str | None = _setting(None, check_fair_by, LEVEL_9, values=FAIR_BY_VALUES)
    """Where a message names its tenant: "key" or "header:NAME". Tenants then take turns."""
    max_deliver_records_per_s: float | None = _setting(None, check_rate, LEVEL_11)
    """Delivery rate limit for all partitions and consumers together. It can be below 1."""
    max_deliver_records_per_key_per_s: float | None = _setting(None, check_rate, LEVEL_11)
    """Delivery rate limit for each message key, or for each tenant if `fair_by` is set."""
    ordered: bool | None = _setting(None, _optional_boolean, LEVEL_11)
    """Whether the records of one key are delivered one at a time. None is like False, but a worker changes it."""


_CHECKS: dict[str, Check] = {setting.name: setting.metadata["check"] for setting in fields(SubscriptionSettings)}


def subscription_settings_from(given: Mapping[str, Any]) -> SubscriptionSettings:
    """Validate settings and fill in the defaults. Raises SettingInvalid."""
    values: dict[str, Any] = {}
    for name, value in given.items():
        check = _CHECKS.get(name)
        if check is None:
            raise SettingInvalid(
                f"a subscription has no setting {name!r:.100}: valid settings are {', '.join(_CHECKS)}"
            )
        values[name] = check(name, value)
    return SubscriptionSettings(**values)


def non_default_settings(settings: SubscriptionSettings) -> dict[str, Any]:
    """Return the non-default settings in the form that `subscription_settings_from` accepts."""
    given = {}
    for setting in fields(settings):
        value = getattr(settings, setting.name)
        if value != setting.default:
            given[setting.name] = value
    if settings.filter is not None:
        given["filter"] = settings.filter.plain()
    return given


def subscription_settings_changed(
    existing: SubscriptionSettings, given: Mapping[str, Any]
) -> SubscriptionSettings:
    """Return a copy of the settings with `given` applied. Raises SettingInvalid."""
    for name in given:
        if name not in CHANGEABLE:
            raise SettingInvalid(
                f"only {', '.join(CHANGEABLE)} of a subscription can be changed, not {name!r:.100}; "
                "nothing was changed"
            )
    return subscription_settings_from(non_default_settings(existing) | dict(given))


def check_same(name: str, existing: SubscriptionSettings, given: Mapping[str, Any]) -> None:
    """Raise AlreadyExists if a given setting, other than the start position, differs from the existing one."""
    requested = subscription_settings_from(given)
    for key in given:
        current = getattr(existing, key)
        other = getattr(requested, key)
        if key not in _CREATION_ONLY and current != other:
            fix = "change it with `plait subscription set`" if key in CHANGEABLE else "choose another name"
            raise AlreadyExists(
                f"subscription {name} exists with other settings: {key} is {current!r}, not {other!r}; "
                f"nothing was changed: leave it out, or {fix}"
            )
