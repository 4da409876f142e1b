"""Maps a RabbitMQ queue declaration to Plait's settings, and compares it with an existing queue. No I/O.

The AMQP gateway and `plait import rabbitmq` share it.
Error texts are RabbitMQ's, because clients match them. Unknown arguments are ignored, as RabbitMQ ignores them.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from plait.wire.errors import SettingInvalid
from plait.wire.headers.delivery import PRIORITY_MAX
from plait.wire.setting_limits import DELIVERIES_MAX, QUANTITY_MAX, REPLICAS_MAX

ATTRIBUTE_PREFIX = "amqp."
"""Prefix of the queue attributes that record the declaration."""
POLICY_PREFIX = "amqp-policy."
"""Prefix of the attributes with the arguments in effect under a policy. The broker derives them."""
AMQP_PRIORITY = "amqp.priority"
"""Header with the priority, up to 255, that an AMQP publisher gave a message."""
AMQP_PRIORITY_MAX = 255
QUORUM_HIGH_PRIORITY = 5
"""A quorum queue has two levels, and this is the lowest priority of the high one."""
DURATION_MS_MAX = 315_360_000_000
"""RabbitMQ's longest TTL: ten years."""
DELIVERY_LIMIT_DEFAULT = 20
"""Redeliveries in a quorum queue that has a dead-letter exchange and no `x-delivery-limit`."""

_INTEGERS = {
    "x-message-ttl": (0, DURATION_MS_MAX),
    "x-expires": (1, DURATION_MS_MAX),
    "x-max-length": (0, 2**63 - 1),
    "x-max-length-bytes": (0, 2**63 - 1),
    "x-max-priority": (0, 255),
    "x-delivery-limit": (-(2**63), 2**63 - 1),
    "x-consumer-timeout": (0, DURATION_MS_MAX),
}
_CHOICES = {
    "x-queue-type": (("classic", "quorum", "stream"), "unsupported_queue_type"),
    "x-overflow": (("drop-head", "reject-publish", "reject-publish-dlx"), "invalid_overflow"),
    "x-dead-letter-strategy": (("at-most-once", "at-least-once"), "invalid_dlx_strategy"),
}
_TEXTS = ("x-dead-letter-exchange", "x-dead-letter-routing-key", "x-max-age")
ARGUMENTS = (*_CHOICES, *_INTEGERS, *_TEXTS, "x-single-active-consumer")
"""The arguments that have an effect."""
_GROUP_SIZE_OF = {"quorum": "x-quorum-initial-group-size", "stream": "x-initial-cluster-size"}
_STREAM_ARGUMENTS = ("x-queue-type", "x-max-age", "x-max-length-bytes", "x-consumer-timeout")
_NEVER_COMPARED = ("x-consumer-timeout", "x-dead-letter-strategy")
"""RabbitMQ does not compare the first when a queue is declared again, and Plait 0.1 did not record the second."""
_NOT_COMPARED = {"classic": "x-delivery-limit", "quorum": "x-max-priority"}
"""By queue type, the argument that RabbitMQ does not compare because only the other type has it."""
_SETTING_OF = {
    "x-message-ttl": "message_ttl_ms",
    "x-expires": "expires_ms",
    "x-max-length": "max_backlog_records",
    "x-max-length-bytes": "max_backlog_bytes",
    "x-max-priority": "max_priority",
    "x-delivery-limit": "max_deliveries",
    "x-overflow": "overflow",
    "x-dead-letter-exchange": "dead_letter_exchange",
    "x-dead-letter-routing-key": "dead_letter_routing_key",
    "x-single-active-consumer": "single_active_consumer",
}
_STREAM_SETTING_OF = {"x-max-age": "retention_ms", "x-max-length-bytes": "retention_bytes"}
_INTERVAL = re.compile(r"([0-9]{1,15})([YMDhms])")
_UNIT_S = {"Y": 365 * 86_400, "M": 30 * 86_400, "D": 86_400, "h": 3_600, "m": 60, "s": 1}
_TYPE_NAMES = {bool: "bool", int: "signedint", float: "double", str: "longstr", dict: "table", list: "array"}


@dataclass(frozen=True, slots=True)
class Declaration:
    """A valid queue declaration."""

    label: str
    """How errors name the queue."""
    durable: bool
    auto_delete: bool
    arguments: Mapping[str, Any]
    """The declared arguments that are in ARGUMENTS, and always `x-queue-type`."""
    replicas: int | None = None
    """The initial group size, if one was given. It is not compared, because `resize` may have changed it."""

    @property
    def kind(self) -> str:
        return "topic" if self.arguments["x-queue-type"] == "stream" else "queue"

    def settings(self) -> dict[str, Any]:
        """Return the settings of the queue or topic to create."""
        declared = {"durable": self.durable, **self.arguments}
        if declared["x-queue-type"] == "quorum":
            declared.setdefault("x-dead-letter-strategy", "at-most-once")
        settings = self._stream_settings() if self.kind == "topic" else self._queue_settings()
        settings |= {"replicas": self.replicas} if self.replicas else {}
        return settings | {"attributes": {ATTRIBUTE_PREFIX + name: value for name, value in declared.items()}}

    def check_equivalent(self, kind: str, settings: Mapping[str, Any]) -> None:
        """Raise SettingInvalid if an existing queue or topic differs.

        One that another protocol created only has to agree with the arguments that the declaration names.
        """
        declared = declared_arguments(settings)
        self._compare("durable", self.durable, declared.get("durable", self.durable))
        self._compare("auto_delete", self.auto_delete, settings.get("auto_delete", False))
        if "durable" in declared:
            for name in ARGUMENTS:
                if name not in _NEVER_COMPARED and name != _NOT_COMPARED.get(self.arguments["x-queue-type"]):
                    self._compare(name, self.arguments.get(name), declared.get(name))
            return
        if kind != self.kind:
            self._compare(
                "x-queue-type", self.arguments["x-queue-type"], "stream" if kind == "topic" else "quorum"
            )
        wanted = self.settings()
        for name, setting in (_STREAM_SETTING_OF if kind == "topic" else _SETTING_OF).items():
            if name in self.arguments and wanted[setting] != settings[setting]:
                raise SettingInvalid(
                    f"inequivalent arg '{name}' for {self.label}: received '{_text(self.arguments[name])}' "
                    f"but its setting {setting} is {_text(settings[setting])}"
                )

    def _compare(self, name: str, received: Any, current: Any) -> None:
        if received == current:
            return
        if received is None or current is None:
            shown = [
                "none" if value is None else f"the value '{_text(value)}' of type '{_type_name(value)}'"
                for value in (received, current)
            ]
        else:
            shown = [f"'{_text(value)}'" for value in (received, current)]
        raise SettingInvalid(
            f"inequivalent arg '{name}' for {self.label}: received {shown[0]} but current is {shown[1]}"
        )

    def _stream_settings(self) -> dict[str, Any]:
        age = self.arguments.get("x-max-age")
        return {"retention_ms": age and interval_ms(age), "retention_bytes": self._limit("x-max-length-bytes")}

    def _queue_settings(self) -> dict[str, Any]:
        get = self.arguments.get
        quorum, dead_letters = get("x-queue-type") == "quorum", "x-dead-letter-exchange" in self.arguments
        records, size_bytes = self._limit("x-max-length"), self._limit("x-max-length-bytes")
        # Without a declared limit, the cluster's default limit must refuse messages instead of dropping them.
        default = "drop-head" if records or size_bytes else "reject-publish"
        overflow = get("x-overflow", default)
        if quorum and overflow == "reject-publish-dlx":  # which RabbitMQ accepts and ignores
            overflow = default
        evict = "dead-letter" if dead_letters else "drop-oldest"
        redeliveries = get("x-delivery-limit", DELIVERY_LIMIT_DEFAULT if quorum and dead_letters else -1)
        ttl_ms = get("x-message-ttl")
        return {
            "auto_delete": self.auto_delete,
            # The leader leases a record in the millisecond in which it arrives, if a consumer is ready.
            "message_ttl_ms": None if ttl_ms is None else max(1, ttl_ms),
            "expires_ms": get("x-expires"),
            "max_backlog_records": records,
            "max_backlog_bytes": size_bytes,
            "overflow": evict if overflow == "drop-head" else "refuse",
            "max_priority": min(get("x-max-priority", PRIORITY_MAX if quorum else 0), PRIORITY_MAX),
            "max_deliveries": redeliveries + 1 if 0 <= redeliveries < DELIVERIES_MAX else None,
            "single_active_consumer": get("x-single-active-consumer", False),
            "dead_letter_exchange": get("x-dead-letter-exchange"),
            "dead_letter_routing_key": get("x-dead-letter-routing-key"),
            "expired": "dead-letter" if dead_letters else "drop",
        }

    def _limit(self, name: str) -> int | None:
        value = self.arguments.get(name)
        return None if value is None else min(max(1, int(value)), QUANTITY_MAX)


def parse_declaration(
    name: str,
    vhost: str,
    arguments: Mapping[str, Any],
    *,
    durable: bool,
    auto_delete: bool,
    exclusive: bool = False,
) -> Declaration:
    """Validate a declaration. Raises SettingInvalid."""
    label = f"queue '{name}' in vhost '{vhost}'"
    known: dict[str, Any] = {"x-queue-type": "classic"}
    for key in ARGUMENTS:
        if key in arguments:
            value = arguments[key]
            known[key] = value.decode(errors="replace") if isinstance(value, bytes) else value
            if problem := _problem(key, known[key]):
                raise SettingInvalid(f"invalid arg '{key}' for {label}: {problem}")
    if "x-dead-letter-routing-key" in known and "x-dead-letter-exchange" not in known:
        raise SettingInvalid(
            f"invalid arg 'x-dead-letter-routing-key' for {label}: routing_key_but_no_dlx_defined"
        )
    queue_type = known["x-queue-type"]
    for key in known:
        if key not in _STREAM_ARGUMENTS if queue_type == "stream" else key == "x-max-age":
            raise SettingInvalid(f"invalid arg '{key}' for {label} of queue type rabbit_{queue_type}_queue")
    for flag, is_set in (
        ("auto-delete", auto_delete),
        ("exclusive-owner", exclusive),
        ("non-durable", not durable),
    ):
        if is_set and queue_type != "classic":
            raise SettingInvalid(f"invalid property '{flag}' for {label}")
    size_key = _GROUP_SIZE_OF.get(queue_type, "")
    size = arguments.get(size_key) if size_key else None
    if size is not None and (type(size) is not int or size < 1):
        raise SettingInvalid(f"invalid arg '{size_key}' for {label}: give a positive integer, not {size!r:.40}")
    return Declaration(label, durable and not exclusive, auto_delete, known, size and min(size, REPLICAS_MAX))


def declared_arguments(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return `durable` and the arguments with which a queue was declared; nothing if not through AMQP."""
    attributes = (settings.get("attributes") or {}).items()
    return {
        name.removeprefix(ATTRIBUTE_PREFIX): value
        for name, value in attributes
        if name.startswith(ATTRIBUTE_PREFIX)
    }


def effective_argument(attributes: Mapping[str, Any] | None, name: str) -> Any:
    """Return an argument as policies left it, or None."""
    if not attributes:
        return None
    return attributes.get(POLICY_PREFIX + name, attributes.get(ATTRIBUTE_PREFIX + name))


def without_policy(attributes: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in attributes.items() if not name.startswith(POLICY_PREFIX)}


def is_quorum(attributes: Mapping[str, Any] | None) -> bool:
    return attributes is not None and attributes.get(ATTRIBUTE_PREFIX + "x-queue-type") == "quorum"


def rejects_to_dead_letters(attributes: Mapping[str, Any] | None) -> bool:
    overflow = effective_argument(attributes, "x-overflow")
    return overflow == "reject-publish-dlx" and not is_quorum(attributes)


def keeps_unroutable_dead_letters(attributes: Mapping[str, Any] | None) -> bool:
    """Return whether a queue was declared with what RabbitMQ needs for at-least-once dead-lettering."""
    return _dead_letter_strategy(attributes) == "at-least-once"


def dead_letters_at_most_once(attributes: Mapping[str, Any] | None) -> bool:
    """Return whether a queue was certainly declared with RabbitMQ's default dead-letter strategy."""
    return _dead_letter_strategy(attributes) == "at-most-once"


def _dead_letter_strategy(attributes: Mapping[str, Any] | None) -> str | None:
    """Return None for another protocol's queue, and for one whose strategy Plait 0.1 may have failed to record."""
    declared = declared_arguments({"attributes": attributes})
    if is_quorum(attributes) and effective_argument(attributes, "x-overflow") == "reject-publish":
        strategy: str | None = effective_argument(attributes, "x-dead-letter-strategy")
        return strategy
    return "at-most-once" if "durable" in declared else None


def priority_level(amqp_priority: int, max_priority: int, attributes: Mapping[str, Any] | None) -> int:
    """Return a message's level in a queue. The setting `max_priority` is 9 if `x-max-priority` is higher."""
    if is_quorum(attributes):
        return min(QUORUM_HIGH_PRIORITY, max_priority) if amqp_priority >= QUORUM_HIGH_PRIORITY else 0
    return min(amqp_priority, _highest_priority(attributes) if max_priority == PRIORITY_MAX else max_priority)


def scaled_priority_level(amqp_priority: int, max_priority: int, attributes: Mapping[str, Any] | None) -> int:
    """Like `priority_level`, for a cluster with nodes that know only ten levels."""
    highest = _highest_priority(attributes)
    return min(min(amqp_priority, highest) * PRIORITY_MAX // highest, max_priority)


def has_scaled_priorities(attributes: Mapping[str, Any] | None) -> bool:
    """Return whether `scaled_priority_level` scales a queue's priorities, because it has more than ten."""
    return _highest_priority(attributes) > PRIORITY_MAX


def _highest_priority(attributes: Mapping[str, Any] | None) -> int:
    declared = attributes.get(ATTRIBUTE_PREFIX + "x-max-priority") if attributes else None
    return min(max(declared, PRIORITY_MAX), AMQP_PRIORITY_MAX) if type(declared) is int else PRIORITY_MAX


def interval_ms(text: str) -> int | None:
    """Parse an interval such as "7D" or "30m". Return None if it is invalid."""
    parsed = _INTERVAL.fullmatch(text)
    return min(int(parsed[1]) * _UNIT_S[parsed[2]] * 1_000, QUANTITY_MAX) if parsed else None


def _problem(name: str, value: Any) -> str:
    """Return why an argument is invalid, or "" if it is valid."""
    if name in _INTEGERS:
        low, high = _INTEGERS[name]
        if type(value) is not int:
            return f'"expected integer, got {_type_name(value)}"'
        if low <= value <= high:
            return ""
        return f"{{value_{'too_large' if value > high else 'negative' if value else 'zero'},{value}}}"
    if type(value) is not (bool if name == "x-single-active-consumer" else str):
        return f"{{unacceptable_type,{_type_name(value)}}}"
    if name in _CHOICES and value not in _CHOICES[name][0]:
        choices, problem = _CHOICES[name]
        return f"{problem} {value!r:.40}; use one of {', '.join(choices)}"
    if name == "x-max-age" and not interval_ms(str(value)):
        return "invalid_max_age"
    return ""


def _type_name(value: Any) -> str:
    return _TYPE_NAMES.get(type(value), "void" if value is None else type(value).__name__)


def _text(value: Any) -> str:
    return str(value).lower() if value is None or isinstance(value, bool) else str(value)
