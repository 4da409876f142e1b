"""The configs of Kafka's consumer groups and share groups. As in Kafka, they outlive their group."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from cluster.model.level_rules import PLAIN
from cluster.model.names import check_subscription_name
from cluster.model.subscription_settings import ISOLATION_LEVELS, READ_UNCOMMITTED
from cluster.model.topic_settings import LEASE_MS_DEFAULT, LEASE_MS_MAX, LEASE_MS_MIN
from plait.wire.errors import LimitReached, SettingInvalid
from plait.wire.setting_limits import DELIVERIES_MAX

GROUPS_MAX = 50_000
"""Maximum groups that have configs."""
INT_MAX = (1 << 31) - 1
_DURATION = re.compile(
    r"by_duration:P(?=.)(?:(\d{1,9})D)?(?:T(?=.)(?:(\d{1,9})H)?(?:(\d{1,9})M)?(?:(\d{1,9}(?:\.\d{0,9})?)S)?)?",
    re.ASCII | re.IGNORECASE,
)


class Config(NamedTuple):
    default: str
    is_valid: Callable[[str], object]
    expected: str
    since: int = PLAIN
    """The feature level of a config that is newer than the command that sets it."""


def _number(default: int, low: int, high: int = INT_MAX, *, since: int = PLAIN) -> Config:
    def is_valid(text: str) -> bool:
        return re.fullmatch(r"[0-9]{1,10}", text) is not None and low <= int(text) <= high

    return Config(str(default), is_valid, f"a number from {low:,} to {high:,}", since)


def _choice(default: str, choices: Sequence[str], *, since: int = PLAIN) -> Config:
    return Config(default, choices.__contains__, " or ".join(choices), since)


CONFIGS = {
    # A member learns of a rebalance only from a heartbeat, so the interval is shorter than Kafka's 5 seconds.
    **{f"{kind}.heartbeat.interval.ms": _number(1_000, 100) for kind in ("consumer", "share")},
    **{f"{kind}.session.timeout.ms": _number(45_000, 1_000, 1_800_000) for kind in ("consumer", "share")},
    # Harmless to ignore: it lets Kafka postpone an assignment.
    **{f"{kind}.assignment.interval.ms": _number(0, 0) for kind in ("consumer", "share")},
    "share.auto.offset.reset": Config(
        "latest",
        lambda text: text in ("latest", "earliest") or _DURATION.fullmatch(text),
        "latest, earliest or by_duration:PnDTnHnMn.nS",
    ),
    "share.delivery.count.limit": _number(5, 1, DELIVERIES_MAX),
    "share.isolation.level": _choice(READ_UNCOMMITTED, ISOLATION_LEVELS),
    "share.partition.max.record.locks": _number(INT_MAX, 1),
    "share.record.lock.duration.ms": _number(LEASE_MS_DEFAULT, LEASE_MS_MIN, LEASE_MS_MAX),
    "share.renew.acknowledge.enable": _choice("true", ("true", "false")),
}
SUBSCRIPTION_SETTINGS = {
    "share.delivery.count.limit": "max_deliveries",
    "share.isolation.level": "isolation",
    "share.partition.max.record.locks": "max_leased",
}
"""The configs that a share group's subscriptions store as settings."""


class GroupConfig(NamedTuple):
    """The configs of one group."""

    overrides: Mapping[str, str]

    def text(self, name: str) -> str:
        return self.overrides.get(name, CONFIGS[name].default)

    def number(self, name: str) -> int:
        return int(self.text(name))

    def changed(self, values: Mapping[str, Any]) -> GroupConfig:
        """Return the configs with `values` applied, where None restores a default. Raises SettingInvalid."""
        for name, value in values.items():
            if name not in CONFIGS:
                raise SettingInvalid(f"a group has no config {name!r:.100}; use {', '.join(sorted(CONFIGS))}")
            if value is not None and not (isinstance(value, str) and CONFIGS[name].is_valid(value)):
                raise SettingInvalid(f"config {name} must be {CONFIGS[name].expected}, not {value!r:.100}")
        merged = sorted({**self.overrides, **values}.items())
        config = GroupConfig({name: value for name, value in merged if value is not None})
        for kind in "consumer", "share":
            interval, timeout = f"{kind}.heartbeat.interval.ms", f"{kind}.session.timeout.ms"
            if config.number(interval) >= config.number(timeout):
                raise SettingInvalid(f"config {timeout} must be greater than {interval}, {config.text(interval)}")
        return config

    def subscription_settings(self) -> dict[str, Any]:
        """Return the settings that SUBSCRIPTION_SETTINGS names."""
        max_leased = self.number("share.partition.max.record.locks")
        return {
            "max_deliveries": self.number("share.delivery.count.limit"),
            "isolation": self.text("share.isolation.level"),
            "max_leased": max_leased if max_leased < INT_MAX else None,
        }

    def start_settings(self, now_ms: int) -> dict[str, Any]:
        """Return the settings that say where a share group begins to read a topic."""
        reset = self.text("share.auto.offset.reset")
        if (duration := _DURATION.fullmatch(reset)) is None:
            return {"start": "beginning" if reset == "earliest" else "end"}
        days, hours, minutes, seconds = (float(each or 0) for each in duration.groups())
        return {"start_ms": max(0, now_ms - round((((days * 24 + hours) * 60 + minutes) * 60 + seconds) * 1_000))}


_DEFAULTS = GroupConfig({})


class GroupConfigs:
    """The configs of all groups, by key. Only the catalogue modifies them."""

    def __init__(self) -> None:
        self._groups: dict[str, GroupConfig] = {}

    def of(self, group: str) -> GroupConfig:
        return self._groups.get(group, _DEFAULTS)

    def names(self) -> list[str]:
        return sorted(self._groups)

    def change(self, group: str, values: Mapping[str, Any]) -> bool:
        """Return whether anything changed. A PlaitError leaves the state unchanged."""
        before = self.of(check_subscription_name(group))
        after = before.changed(values)
        if after == before:
            return False
        if not after.overrides:
            del self._groups[group]
        elif group in self._groups or len(self._groups) < GROUPS_MAX:
            self._groups[group] = after
        else:
            raise LimitReached(
                f"{GROUPS_MAX:,} groups have configs; nothing was changed: delete those of unused groups",
                reason="groups",
            )
        return True

    def to_snapshot(self) -> list[list[Any]]:
        return [[name, dict(self._groups[name].overrides)] for name in self.names()]

    def restore(self, rows: Sequence[Sequence[Any]]) -> None:
        self._groups = {name: GroupConfig(values) for name, values in rows}
