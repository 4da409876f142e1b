"""Derives the settings in effect from those that were declared and the policies that apply.

Every valid definition gives consistent settings for every queue: a value is clamped to the setting's range, and a
key that needs another one is skipped without it.
"""

from __future__ import annotations

from dataclasses import MISSING, replace
from typing import Any

from msgspec import Struct

from cluster.model.topic_settings import (
    DURATION_MS_MAX,
    OVERFLOWS,
    QueueSettings,
    Settings,
    check_rack,
    has_dead_letter_target,
)
from cluster.policies.policy import NATIVE, RETRY_KEYS, AppliedPolicies, Target, lower, native_settings
from plait.wire.queue_arguments import (
    DELIVERY_LIMIT_DEFAULT,
    POLICY_PREFIX,
    declared_arguments,
    interval_ms,
)
from plait.wire.setting_limits import DELIVERIES_MAX, QUANTITY_MAX

_LIMITS = {
    "message-ttl": ("message_ttl_ms", DURATION_MS_MAX),
    "expires": ("expires_ms", DURATION_MS_MAX),
    "max-length": ("max_backlog_records", QUANTITY_MAX),
    "max-length-bytes": ("max_backlog_bytes", QUANTITY_MAX),
}
_KEEPING = (
    *(setting for setting, _ in _LIMITS.values()),
    *("retention_ms", "retention_bytes", "max_age_ms", "max_deliveries", "tombstone_ms", "compact_lag_ms"),
)
_REMOVING = ("overflow", "cleanup", "auto_delete")


class Overlay(Struct, frozen=True):
    """What policies make of a declaration. It is derived, so snapshots and backups do not contain it."""

    declared: Settings
    effective: Settings
    policies: AppliedPolicies
    sources: dict[str, str]
    """The policy behind each setting that one determines."""


def target_of(settings: Settings) -> Target:
    """Return RabbitMQ's queue type. Other protocols' queues count as quorum queues, and topics as streams."""
    if not isinstance(settings, QueueSettings):
        return "stream"
    return "classic" if settings.rules.is_classic else "quorum"


def overlay(declared: Settings, policies: AppliedPolicies, dead_letter: str | None = None) -> Overlay:
    """Apply the native settings, and then RabbitMQ's keys. `dead_letter` is the key of the policy's target."""
    native = _native_values(declared, policies, dead_letter)
    base = replace(declared, **native) if native else declared
    merge = _Merge(base, policies)
    if isinstance(base, QueueSettings):
        merge.limits()
        merge.dead_letters(base)
        merge.delivery_limit(base)
        merge.delayed_retry()
        if "overflow" not in native:
            merge.overflow(base)
    else:
        merge.retention()
    merge.record_number("consumer-timeout")
    values = merge.values
    if merge.arguments:
        values = values | {"attributes": {**(declared.attributes or {}), **merge.arguments}}
    sources = {name: policies.source(name) for name in native} | merge.sources
    return Overlay(declared, replace(base, **values), policies, sources)


def _native_values(declared: Settings, policies: AppliedPolicies, dead_letter: str | None) -> dict[str, Any]:
    values = {}
    for name, value in native_settings(policies.definition).items():
        own, field = getattr(declared, name, MISSING), NATIVE[name]
        is_lower = field.metadata["policy"] == "lower" and own is not MISSING and lower(value, own) == value
        if own == field.default or is_lower:
            values[name] = dead_letter if name == "dead_letter" else value
    if "leader_rack" in values:
        values["leader_rack"] = check_rack("leader_rack", values["leader_rack"])
    if not values or not isinstance(declared, QueueSettings):
        return values
    if declared.dead_letter_exchange is not None:
        values.pop("dead_letter", None)
    if has_queue := declared.dead_letter or values.get("dead_letter"):
        values.pop("dead_letter_exchange", None)
    is_routed = values.get("dead_letter_exchange", declared.dead_letter_exchange) is not None
    if has_queue or not (is_routed or "dead-letter-exchange" in policies.definition):
        values.pop("dead_letter_routing_key", None)
        if not has_queue:
            return {name: value for name, value in values.items() if value != "dead-letter"}
    return values


def may_discard(old: Settings, new: Settings) -> bool:
    """Return whether a change of settings can remove messages that would otherwise stay."""
    pairs = {name: (getattr(old, name, None), getattr(new, name, None)) for name in (*_KEEPING, *_REMOVING)}
    return (
        any(lower(*pairs[name]) != pairs[name][0] for name in _KEEPING)
        or any(pairs[name][1] not in (pairs[name][0], "refuse", "block", False) for name in _REMOVING)
        or has_dead_letter_target(old) > has_dead_letter_target(new)
    )


class _Merge:
    def __init__(self, declared: Settings, policies: AppliedPolicies) -> None:
        self.values: dict[str, Any] = {}
        self.sources: dict[str, str] = {}
        self.arguments: dict[str, Any] = {}
        """Attributes for RabbitMQ's rules that no setting expresses."""
        self._declared = declared
        self._policies = policies
        self._given = policies.definition
        self._own = declared_arguments({"attributes": declared.attributes})
        self._is_amqp = declared.rules.by_amqp
        self._is_quorum = declared.rules.is_quorum

    def retention(self) -> None:
        """On a stream, the policy wins even over a lower argument."""
        if "max-age" in self._given:
            self._set("retention_ms", interval_ms(self._given["max-age"]), "max-age")
        if (size_bytes := self._given.get("max-length-bytes")) is not None:
            self._set("retention_bytes", min(max(1, size_bytes), QUANTITY_MAX), "max-length-bytes")

    def limits(self) -> None:
        for key, (setting, highest) in _LIMITS.items():
            if key in self._given:
                value, current = min(max(1, self._given[key]), highest), getattr(self._declared, setting)
                if current is None or value <= current:
                    self._set(setting, value, key)
                if self._is_amqp:
                    self.record_number(key)

    def dead_letters(self, declared: QueueSettings) -> None:
        exchange, routing_key, strategy = (f"dead-letter-{end}" for end in ("exchange", "routing-key", "strategy"))
        if exchange in self._given and not has_dead_letter_target(declared):
            self._set("dead_letter_exchange", self._given[exchange], exchange)
            self._set("expired", "dead-letter", exchange)
            if declared.overflow == "drop-oldest":
                self._set("overflow", "dead-letter", exchange)
        if routing_key in self._given and self._is_routed() and declared.dead_letter_routing_key is None:
            self._set("dead_letter_routing_key", self._given[routing_key], routing_key)
        # A declaration records "at-most-once" also if it names no strategy, so that must not win.
        if self._is_quorum and self._given.get(strategy) == "at-least-once":
            self._record(strategy, "at-least-once")

    def delivery_limit(self, declared: QueueSettings) -> None:
        limit, current = self._given.get("delivery-limit"), declared.max_deliveries
        has_default = self._is_quorum and "x-delivery-limit" not in self._own
        is_default = has_default and current in (None, DELIVERY_LIMIT_DEFAULT + 1)
        if limit is not None:
            if is_default or current is None or 0 <= limit < current:
                self._set("max_deliveries", limit + 1 if 0 <= limit < DELIVERIES_MAX else None, "delivery-limit")
        elif is_default and "dead_letter_exchange" in self.values:
            self._set("max_deliveries", DELIVERY_LIMIT_DEFAULT + 1, "dead-letter-exchange")

    def delayed_retry(self) -> None:
        for key in RETRY_KEYS:
            if key in self._given:
                self._record(key, self._given[key])

    def overflow(self, declared: QueueSettings) -> None:
        is_default = declared.overflow == "refuse" and "x-overflow" not in self._own
        if self._is_amqp and declared.overflow != "block":
            is_default = "x-overflow" not in self._own
        lengths = [key for key in ("max-length", "max-length-bytes") if key in self._given]
        if self._given.get("overflow") not in (None, *OVERFLOWS) and (is_default or self._is_quorum):
            key, mode = "overflow", self._given["overflow"]
            if self._is_amqp:
                self._record(key, mode)
        elif self._is_amqp and is_default and lengths:
            key, mode = lengths[0], "drop-head"
        else:
            return
        evicts = mode == "drop-head" or (self._is_quorum and mode == "reject-publish-dlx")
        # Without a limit of its own, the cluster's default limit must refuse messages instead of dropping them.
        if evicts and (lengths or declared.max_backlog_records or declared.max_backlog_bytes):
            has_target = self._is_routed() or declared.dead_letter is not None
            self._set("overflow", "dead-letter" if has_target else "drop-oldest", key)
        else:
            self._set("overflow", "refuse", key)

    def record_number(self, key: str) -> None:
        if (value := self._given.get(key)) is not None:
            own = self._own.get(f"x-{key}")
            self._record(key, lower(value, own) if type(own) is int else value)

    def _record(self, key: str, value: str | int) -> None:
        self.arguments[f"{POLICY_PREFIX}x-{key}"] = value

    def _is_routed(self) -> bool:
        own = getattr(self._declared, "dead_letter_exchange", None)
        return self.values.get("dead_letter_exchange", own) is not None

    def _set(self, setting: str, value: object, key: str) -> None:
        self.values[setting], self.sources[setting] = value, self._policies.source(key)
