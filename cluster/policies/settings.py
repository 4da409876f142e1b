"""Derives the settings in effect from those that were declared and the policies that apply.

Every valid definition gives consistent settings for every queue: a value is clamped to the setting's range, and a
key that needs another one is skipped without it.

A policy can have Plait's native settings, such as `retention_ms`, and RabbitMQ's keys, such as `max-length`.
"""

from __future__ import annotations

from dataclasses import replace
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
"""For each of RabbitMQ's keys that sets a limit: the setting, and its highest value."""
_RETENTION_LIMITS = (
    "message_ttl_ms",
    "expires_ms",
    "max_backlog_records",
    "max_backlog_bytes",
    "retention_ms",
    "retention_bytes",
    "max_age_ms",
    "keep_jobs_ms",
    "keep_jobs_bytes",
    "max_deliveries",
    "tombstone_ms",
    "compact_lag_ms",
)
"""The limits that keep fewer messages when they are lowered."""
_REMOVING = ("overflow", "cleanup", "auto_delete")
"""The settings that can remove messages, unless their value is in _HARMLESS."""
_HARMLESS = ("refuse", "block", False)


class Overlay(Struct, frozen=True):
    """The result of applying policies to declared settings. Snapshots and backups do not contain it."""

    declared: Settings
    effective: Settings
    policies: AppliedPolicies
    sources: dict[str, str]
    """Maps each setting that a policy determines to a description of that policy."""


def target_of(settings: Settings) -> Target:
    """Return RabbitMQ's queue type. Other protocols' queues count as quorum queues, and topics as streams."""
    if not isinstance(settings, QueueSettings):
        return "stream"
    return "classic" if settings.rules.is_classic else "quorum"


def overlay(declared: Settings, policies: AppliedPolicies, dead_letter: str | None = None) -> Overlay:
    """Apply the policies' native settings, and then RabbitMQ's keys.

    `dead_letter` is the full name, with its namespace, of the dead-letter queue that the policy names.
    """
    native = _native_values(declared, policies, dead_letter)
    base = replace(declared, **native) if native else declared
    merge = _Merge(base, policies)
    if isinstance(base, QueueSettings):
        merge.apply_limits()
        merge.apply_dead_letters(base)
        merge.apply_delivery_limit(base)
        merge.apply_delayed_retry()
        if "overflow" not in native:
            merge.apply_overflow(base)
    else:
        merge.apply_retention()
    merge.store_lower_argument("consumer-timeout")
    values = merge.values
    if merge.arguments:
        values = values | {"attributes": {**(declared.attributes or {}), **merge.arguments}}
    sources = {name: policies.source(name) for name in native} | merge.sources
    return Overlay(declared, replace(base, **values), policies, sources)


def _native_values(declared: Settings, policies: AppliedPolicies, dead_letter: str | None) -> dict[str, Any]:
    """Return the policy's native settings that take effect.

    The policy wins if the queue has left a setting at its default. For a limit, it also wins if it is lower.
    """
    values = {}
    for name, value in native_settings(policies.definition).items():
        if not hasattr(declared, name):  # a setting of queues on a topic, or the reverse
            continue
        own = getattr(declared, name)
        field = NATIVE[name]
        lower_value_wins = field.metadata["policy"] == "lower"
        wins_as_lower = lower_value_wins and lower(value, own) == value
        if own == field.default or wins_as_lower:
            values[name] = dead_letter if name == "dead_letter" else value
    if "leader_rack" in values:
        values["leader_rack"] = check_rack("leader_rack", values["leader_rack"])  # turns a number into text
    if not values or not isinstance(declared, QueueSettings):
        return values
    return _without_dead_letter_conflicts(values, declared, policies)


def _without_dead_letter_conflicts(
    values: dict[str, Any], declared: QueueSettings, policies: AppliedPolicies
) -> dict[str, Any]:
    """Drop the values that would give a queue two dead-letter targets, or that need a target which it lacks."""
    if declared.dead_letter_exchange is not None:
        values.pop("dead_letter", None)
    has_queue = declared.dead_letter or values.get("dead_letter")
    if has_queue:
        values.pop("dead_letter_exchange", None)
        values.pop("dead_letter_routing_key", None)
        return values
    exchange = values.get("dead_letter_exchange", declared.dead_letter_exchange)
    if exchange is not None or "dead-letter-exchange" in policies.definition:
        return values
    # There is no target, so `overflow` and `expired` cannot be "dead-letter".
    values.pop("dead_letter_routing_key", None)
    return {name: value for name, value in values.items() if value != "dead-letter"}


def may_discard(old: Settings, new: Settings) -> bool:
    """Return whether a change of settings can remove messages that would otherwise stay."""
    for name in _RETENTION_LIMITS:
        old_limit = getattr(old, name, None)
        new_limit = getattr(new, name, None)
        is_lowered = lower(old_limit, new_limit) != old_limit  # `lower` treats None as unlimited
        if is_lowered:
            return True
    for name in _REMOVING:
        new_value = getattr(new, name, None)
        if new_value != getattr(old, name, None) and new_value not in _HARMLESS:
            return True
    return has_dead_letter_target(old) and not has_dead_letter_target(new)


class _Merge:
    """Translates RabbitMQ's policy keys into changes of settings, which it collects in `values`."""

    def __init__(self, declared: Settings, policies: AppliedPolicies) -> None:
        self.values: dict[str, Any] = {}
        self.sources: dict[str, str] = {}
        self.arguments: dict[str, Any] = {}
        """The `x-` arguments that the policies set, for behaviour that no setting expresses."""
        self._declared = declared
        self._policies = policies
        self._definition = policies.definition
        """The policies' keys."""
        self._declared_arguments = declared_arguments({"attributes": declared.attributes})
        """The `x-` arguments with which an AMQP client declared the queue."""
        self._is_amqp = declared.rules.by_amqp
        self._is_quorum = declared.rules.is_quorum

    def apply_retention(self) -> None:
        """Apply the limits of a topic. On a stream, the policy wins even over a lower argument."""
        if "max-age" in self._definition:
            self._set("retention_ms", interval_ms(self._definition["max-age"]), "max-age")
        size_bytes = self._definition.get("max-length-bytes")
        if size_bytes is not None:
            self._set("retention_bytes", min(max(1, size_bytes), QUANTITY_MAX), "max-length-bytes")

    def apply_limits(self) -> None:
        """Apply each of a queue's limits, unless it has declared a lower one."""
        for key, (setting, highest) in _LIMITS.items():
            if key in self._definition:
                value = min(max(1, self._definition[key]), highest)
                current = getattr(self._declared, setting)
                if current is None or value <= current:
                    self._set(setting, value, key)
                # RabbitMQ allows a limit of 0, which `value` has raised to 1, so record the exact number too.
                if self._is_amqp:
                    self.store_lower_argument(key)

    def apply_dead_letters(self, declared: QueueSettings) -> None:
        exchange = "dead-letter-exchange"
        routing_key = "dead-letter-routing-key"
        strategy = "dead-letter-strategy"
        if exchange in self._definition and not has_dead_letter_target(declared):
            self._set("dead_letter_exchange", self._definition[exchange], exchange)
            # As in RabbitMQ, expired messages and those that overflow now go to the exchange too.
            self._set("expired", "dead-letter", exchange)
            if declared.overflow == "drop-oldest":
                self._set("overflow", "dead-letter", exchange)
        if (
            routing_key in self._definition
            and self._has_dead_letter_exchange()
            and declared.dead_letter_routing_key is None
        ):
            self._set("dead_letter_routing_key", self._definition[routing_key], routing_key)
        # The policy's "at-least-once" wins even if the queue has "at-most-once", because that value may be only
        # the default and not the client's choice.
        if self._is_quorum and self._definition.get(strategy) == "at-least-once":
            self._store_argument(strategy, "at-least-once")

    def apply_delivery_limit(self, declared: QueueSettings) -> None:
        """Apply `delivery-limit`.

        It counts redeliveries, so `max_deliveries` is one higher. A negative limit means none.
        """
        limit = self._definition.get("delivery-limit")
        current = declared.max_deliveries
        # A quorum queue has the default limit if no client has chosen one, by argument or by setting.
        is_quorum_without_argument = self._is_quorum and "x-delivery-limit" not in self._declared_arguments
        has_default_limit = is_quorum_without_argument and current in (None, DELIVERY_LIMIT_DEFAULT + 1)
        if limit is None:
            # Once the policy gives the queue a dead-letter exchange, RabbitMQ's default limit applies.
            if has_default_limit and "dead_letter_exchange" in self.values:
                self._set("max_deliveries", DELIVERY_LIMIT_DEFAULT + 1, "dead-letter-exchange")
            return
        # `limit < current` means `limit + 1 <= current`: the policy allows no more deliveries than the queue does.
        is_stricter = current is None or 0 <= limit < current
        if has_default_limit or is_stricter:
            max_deliveries = limit + 1 if 0 <= limit < DELIVERIES_MAX else None
            self._set("max_deliveries", max_deliveries, "delivery-limit")

    def apply_delayed_retry(self) -> None:
        for key in RETRY_KEYS:
            if key in self._definition:
                self._store_argument(key, self._definition[key])

    def apply_overflow(self, declared: QueueSettings) -> None:
        """Apply RabbitMQ's overflow mode. On a quorum queue, the policy wins even over a declared mode."""
        has_default_mode = self._has_default_overflow(declared)
        length_keys = [key for key in ("max-length", "max-length-bytes") if key in self._definition]
        # The key "overflow" has either a native mode, which is in OVERFLOWS, or one of RabbitMQ's.
        given_mode = self._definition.get("overflow")
        is_rabbitmq_mode = given_mode is not None and given_mode not in OVERFLOWS
        if is_rabbitmq_mode and (has_default_mode or self._is_quorum):
            source_key = "overflow"
            mode = self._definition["overflow"]
            if self._is_amqp:
                self._store_argument(source_key, mode)
        elif self._is_amqp and has_default_mode and length_keys:  # a length limit brings RabbitMQ's default mode
            source_key = length_keys[0]
            mode = "drop-head"
        else:
            return

        # Translate RabbitMQ's mode into a native one.
        # A quorum queue has no "reject-publish-dlx", and treats it as "drop-head".
        evicts = mode == "drop-head" or (self._is_quorum and mode == "reject-publish-dlx")
        # A queue without a limit of its own gets the cluster's default limit, which must never drop messages.
        has_limit = bool(length_keys or declared.max_backlog_records or declared.max_backlog_bytes)
        if evicts and has_limit:
            has_target = self._has_dead_letter_exchange() or declared.dead_letter is not None
            self._set("overflow", "dead-letter" if has_target else "drop-oldest", source_key)
        else:
            self._set("overflow", "refuse", source_key)

    def _has_default_overflow(self, declared: QueueSettings) -> bool:
        """Return whether no client has chosen the queue's overflow mode."""
        if "x-overflow" in self._declared_arguments:
            return False
        if self._is_amqp:
            # The other modes can result from the AMQP declaration itself. Only "block" shows that a client has
            # chosen the mode through the native setting.
            return declared.overflow != "block"
        return declared.overflow == "refuse"  # the native default

    def store_lower_argument(self, key: str) -> None:
        """Store the lower of the policy's value and the declared argument, if the policy has the key."""
        value = self._definition.get(key)
        if value is not None:
            own = self._declared_arguments.get(f"x-{key}")
            self._store_argument(key, lower(value, own) if type(own) is int else value)

    def _store_argument(self, key: str, value: str | int) -> None:
        """Store a key as the `x-` argument in effect, which cluster/model/rules.py reads."""
        self.arguments[f"{POLICY_PREFIX}x-{key}"] = value

    def _has_dead_letter_exchange(self) -> bool:
        """Return whether the queue has a dead-letter exchange, declared or from the policy."""
        own = getattr(self._declared, "dead_letter_exchange", None)
        return self.values.get("dead_letter_exchange", own) is not None

    def _set(self, setting: str, value: object, key: str) -> None:
        """Change a setting, and note the policy that has `key` as its source."""
        self.values[setting] = value
        self.sources[setting] = self._policies.source(key)
