"""Maps a RabbitMQ queue declaration to Plait's settings, and compares it with an existing queue. No I/O.

Error texts are RabbitMQ's, because clients match them. As there, unknown arguments are only stored.

A queue's `attributes` setting is a free-form map. It records the declaration, so that a later one can be compared.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from plait.wire.errors import SettingInvalid
from plait.wire.headers.delivery import PRIORITY_MAX
from plait.wire.setting_limits import DELIVERIES_MAX, QUANTITY_MAX, REPLICAS_MAX
from plait.wire.tenants import FAIR_BY_FORMS, is_valid_fair_by

ATTRIBUTE_PREFIX = "amqp."
"""Prefix of the queue attributes that record the declaration."""
POLICY_PREFIX = "amqp-policy."
"""Prefix of the attributes with the arguments in effect under a policy. The broker derives them."""
OTHER_ARGUMENTS = "amqp-arguments"
"""The attribute that holds, as JSON, the declared arguments that the other attributes cannot tell.

Those are the unknown arguments, and a dead-letter strategy that was given although it is the default.
"""
OTHER_ARGUMENTS_BYTES_MAX = 24_000
DECLARED_IN = "amqp-namespace"
"""The attribute with the namespace (virtual host) in which a queue was declared.

The stored name cannot always tell: `a.b` may be the queue `a.b` of the default vhost, or `b` of the vhost `a`.
"""
AMQP_PRIORITY = "amqp.priority"
"""Header with the priority, up to 255, that an AMQP publisher gave a message."""
AMQP_PRIORITY_MAX = 255
DURATION_MS_MAX = 315_360_000_000
"""RabbitMQ's longest TTL: ten years."""
DELIVERY_LIMIT_DEFAULT = 20
"""Redeliveries in a quorum queue that has a dead-letter exchange and no `x-delivery-limit`."""
DEFAULT_STRATEGY = "at-most-once"
"""The `x-dead-letter-strategy` that is recorded for a quorum queue that was declared without one."""

_INTEGERS = {
    "x-message-ttl": (0, DURATION_MS_MAX),
    "x-expires": (1, DURATION_MS_MAX),
    "x-max-length": (0, 2**63 - 1),
    "x-max-length-bytes": (0, 2**63 - 1),
    "x-max-priority": (0, 255),
    "x-delivery-limit": (-(2**63), 2**63 - 1),
    "x-consumer-timeout": (0, DURATION_MS_MAX),
}
"""The lowest and highest value of each integer argument."""
_CHOICES = {
    "x-queue-type": (("classic", "quorum", "stream"), "unsupported_queue_type"),
    "x-overflow": (("drop-head", "reject-publish", "reject-publish-dlx"), "invalid_overflow"),
    "x-dead-letter-strategy": (("at-most-once", "at-least-once"), "invalid_dlx_strategy"),
}
"""The allowed values of each enumerated argument, and RabbitMQ's name for the error."""
_TEXTS = ("x-dead-letter-exchange", "x-dead-letter-routing-key", "x-max-age", "x-fair-by")
_BOOLEANS = ("x-single-active-consumer", "x-strict-priorities")
ARGUMENTS = (*_CHOICES, *_INTEGERS, *_TEXTS, *_BOOLEANS)
"""The arguments that are validated. Of the others, only delayed retry and the group size have an effect."""
_EXTENSIONS = {"x-fair-by": "fair_by", "x-strict-priorities": "strict_priorities"}
"""Maps Plait's own arguments to their settings.

Such a setting is left out unless its argument is given.
"""
_GROUP_SIZE_OF = {"quorum": "x-quorum-initial-group-size", "stream": "x-initial-cluster-size"}
"""By queue type, the argument that gives the number of replicas."""
NUMBER_AND_BOOLEAN_ARGUMENTS = (
    *_INTEGERS,
    *_BOOLEANS,
    *_GROUP_SIZE_OF.values(),
    "x-delayed-retry-min",
    "x-delayed-retry-max",
)
_STREAM_ARGUMENTS = ("x-queue-type", "x-max-age", "x-max-length-bytes", "x-consumer-timeout")
_NEVER_COMPARED = ("x-consumer-timeout", "x-dead-letter-strategy", *_EXTENSIONS)
"""Arguments that a repeated declaration may leave out. All but Plait's own may also differ.

Plait 0.1 did not record `x-dead-letter-strategy`, and RabbitMQ does not compare the others.
"""
_NOT_COMPARED_FOR_TYPE = {"classic": "x-delivery-limit", "quorum": "x-max-priority"}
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
    others: str = ""
    """The value of OTHER_ARGUMENTS."""

    @property
    def kind(self) -> str:
        return "topic" if self.arguments["x-queue-type"] == "stream" else "queue"

    def settings(self, declared_in: str | None = None) -> dict[str, Any]:
        """Return the settings of the queue or topic to create."""
        declared = {"durable": self.durable, **self.arguments}
        if declared["x-queue-type"] == "quorum":
            declared.setdefault("x-dead-letter-strategy", DEFAULT_STRATEGY)
        settings = self._stream_settings() if self.kind == "topic" else self._queue_settings()
        if self.replicas:
            settings["replicas"] = self.replicas
        attributes = {ATTRIBUTE_PREFIX + name: value for name, value in declared.items()}
        if self.others:
            attributes[OTHER_ARGUMENTS] = self.others
        if declared_in is not None:
            attributes[DECLARED_IN] = declared_in
        return settings | {"attributes": attributes}

    def check_equivalent(self, kind: str, settings: Mapping[str, Any]) -> None:
        """Raise SettingInvalid if an existing queue or topic differs.

        If another protocol created it, only the arguments that this declaration names are compared.
        """
        declared = declared_arguments(settings)
        self._compare("durable", self.durable, declared.get("durable", self.durable))
        self._compare("auto_delete", self.auto_delete, settings.get("auto_delete", False))
        for name, setting in _EXTENSIONS.items():
            if name in self.arguments and setting in settings:
                self._compare(name, self.arguments[name], settings[setting])
        if "durable" in declared:  # it was declared through AMQP
            queue_type = self.arguments["x-queue-type"]
            for name in ARGUMENTS:
                if name not in _NEVER_COMPARED and name != _NOT_COMPARED_FOR_TYPE.get(queue_type):
                    self._compare(name, self.arguments.get(name), declared.get(name))
            return
        if kind != self.kind:  # a topic is a stream and a queue is not, so this comparison always raises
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
            shown_received, shown_current = [
                "none" if value is None else f"the value '{_text(value)}' of type '{_type_name(value)}'"
                for value in (received, current)
            ]
        else:
            shown_received, shown_current = [f"'{_text(value)}'" for value in (received, current)]
        raise SettingInvalid(
            f"inequivalent arg '{name}' for {self.label}: received {shown_received} but current is {shown_current}"
        )

    def _stream_settings(self) -> dict[str, Any]:
        age = self.arguments.get("x-max-age")
        return {
            "retention_ms": interval_ms(age) if age else None,
            "retention_bytes": self._limit("x-max-length-bytes"),
        }

    def _queue_settings(self) -> dict[str, Any]:
        get = self.arguments.get
        quorum = get("x-queue-type") == "quorum"
        has_dead_letter_exchange = "x-dead-letter-exchange" in self.arguments
        records = self._limit("x-max-length")
        size_bytes = self._limit("x-max-length-bytes")
        # Without a declared limit, the cluster's default limit must refuse messages instead of dropping them.
        default_overflow = "drop-head" if records or size_bytes else "reject-publish"
        overflow = get("x-overflow", default_overflow)
        if quorum and overflow == "reject-publish-dlx":  # which RabbitMQ accepts and ignores
            overflow = default_overflow
        drop_head_policy = "dead-letter" if has_dead_letter_exchange else "drop-oldest"
        # RabbitMQ counts only the redeliveries, where Plait counts all deliveries. A negative limit means none.
        default_redeliveries = DELIVERY_LIMIT_DEFAULT if quorum and has_dead_letter_exchange else -1
        redeliveries = get("x-delivery-limit", default_redeliveries)
        ttl_ms = get("x-message-ttl")
        return {
            "auto_delete": self.auto_delete,
            # A TTL of 0 means "deliver now or never". Plait's lowest TTL, 1 ms, has that effect.
            "message_ttl_ms": None if ttl_ms is None else max(1, ttl_ms),
            "expires_ms": get("x-expires"),
            "max_backlog_records": records,
            "max_backlog_bytes": size_bytes,
            "overflow": drop_head_policy if overflow == "drop-head" else "refuse",
            "max_priority": min(get("x-max-priority", PRIORITY_MAX if quorum else 0), PRIORITY_MAX),
            "max_deliveries": redeliveries + 1 if 0 <= redeliveries < DELIVERIES_MAX else None,
            "single_active_consumer": get("x-single-active-consumer", False),
            "dead_letter_exchange": get("x-dead-letter-exchange"),
            "dead_letter_routing_key": get("x-dead-letter-routing-key"),
            "expired": "dead-letter" if has_dead_letter_exchange else "drop",
            **{setting: get(name) for name, setting in _EXTENSIONS.items() if name in self.arguments},
        }

    def _limit(self, name: str) -> int | None:
        """Return a length limit, clamped to the range that Plait allows, or None if it was not declared."""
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
    default_type: str = "classic",
) -> Declaration:
    """Validate a declaration. Raises SettingInvalid."""
    label = f"queue '{name}' in vhost '{vhost}'"
    known: dict[str, Any] = {
        "x-queue-type": "classic" if auto_delete or exclusive or not durable else default_type
    }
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
        # A stream accepts only its own arguments. Other queues accept all but x-max-age.
        is_allowed = (key in _STREAM_ARGUMENTS) if queue_type == "stream" else (key != "x-max-age")
        if not is_allowed:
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
    replicas = None if size is None else min(size, REPLICAS_MAX)
    others = _encode_others(arguments, known)
    return Declaration(label, durable and not exclusive, auto_delete, known, replicas, others)


def _encode_others(arguments: Mapping[str, Any], known: Mapping[str, Any]) -> str:
    """Return the value of the attribute OTHER_ARGUMENTS, or "" for none."""
    unknown = {key: value for key, value in arguments.items() if key not in known}
    explicit_defaults = {key: value for key, value in arguments.items() if known.get(key) == DEFAULT_STRATEGY}
    others = unknown | explicit_defaults
    if not others:
        return ""
    encoded = json.dumps(others, sort_keys=True, default=_json_value)
    # The limit is on the size as a JSON string, with its quotes escaped.
    if len(json.dumps(encoded)) > OTHER_ARGUMENTS_BYTES_MAX:
        return ""  # earlier releases accepted arguments of this size, so they are dropped instead of refused
    return encoded


def _json_value(value: Any) -> str:
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else str(value)


def declared_arguments(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return `durable` and the validated arguments that an AMQP declaration recorded. Empty for other queues."""
    attributes = (settings.get("attributes") or {}).items()
    return {
        name.removeprefix(ATTRIBUTE_PREFIX): value
        for name, value in attributes
        if name.startswith(ATTRIBUTE_PREFIX)
    }


def given_arguments(attributes: Mapping[str, Any] | None) -> dict[str, Any]:
    """Like `declared_arguments`, but exactly as they were given, including those without an effect."""
    arguments = declared_arguments({"attributes": attributes})
    if arguments.get("x-dead-letter-strategy") == DEFAULT_STRATEGY:  # recorded also if it was not given
        del arguments["x-dead-letter-strategy"]
    with suppress(ValueError, TypeError, RecursionError):  # native clients can store any attribute
        arguments |= json.loads((attributes or {}).get(OTHER_ARGUMENTS, "{}"))
    return arguments


def without_policy(attributes: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in attributes.items() if not name.startswith(POLICY_PREFIX)}


def interval_ms(text: str) -> int | None:
    """Parse an interval such as "7D" or "30m". Return None if it is invalid."""
    parsed = _INTERVAL.fullmatch(text)
    return min(int(parsed[1]) * _UNIT_S[parsed[2]] * 1_000, QUANTITY_MAX) if parsed else None


def inexact_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the declared value of each setting that only approximates its AMQP argument."""
    declared = {}
    for name, value in given_arguments(settings.get("attributes")).items():
        setting = _SETTING_OF.get(name, "")
        if _is_approximated(name, value, settings.get(setting)):
            declared[setting] = value
    return declared


def _is_approximated(argument: str, declared: Any, stored: Any) -> bool:
    # Booleans and delivery limits count as exact. Keep them from the test for 0 below: in Python False equals 0,
    # and a limit of 0 redeliveries is correctly stored as 1 delivery.
    if type(declared) is bool or argument == "x-delivery-limit":
        return False
    if argument == "x-max-priority":
        return type(declared) is int and stored == PRIORITY_MAX and declared > PRIORITY_MAX
    if declared == 0:  # Plait's lowest TTL and length limit are 1
        return bool(stored == 1)
    return bool(declared == "reject-publish-dlx" and stored == "refuse")


def _problem(name: str, value: Any) -> str:
    """Return why an argument is invalid, or "" if it is valid. Texts in braces imitate RabbitMQ's Erlang terms."""
    if name in _INTEGERS:
        low, high = _INTEGERS[name]
        if type(value) is not int:
            return f'"expected integer, got {_type_name(value)}"'
        if low <= value <= high:
            return ""
        if value > high:
            return f"{{value_too_large,{value}}}"
        return f"{{value_negative,{value}}}" if value < 0 else "{value_zero,0}"
    expected_type = bool if name in _BOOLEANS else str
    if type(value) is not expected_type:
        return f"{{unacceptable_type,{_type_name(value)}}}"
    if name in _CHOICES:
        choices, problem = _CHOICES[name]
        if value not in choices:
            return f"{problem} {value!r:.40}; use one of {', '.join(choices)}"
    if name == "x-max-age" and not interval_ms(str(value)):
        return "invalid_max_age"
    if name == "x-fair-by" and not is_valid_fair_by(value):
        return f"give {FAIR_BY_FORMS}, not {value!r:.40}"
    return ""


def _type_name(value: Any) -> str:
    return _TYPE_NAMES.get(type(value), "void" if value is None else type(value).__name__)


def _text(value: Any) -> str:
    return str(value).lower() if value is None or isinstance(value, bool) else str(value)
