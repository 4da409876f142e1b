"""A policy, the keys of its definition, and how a policy and an operator policy combine.

A definition can have RabbitMQ's keys, such as `max-length`, and Plait's native settings, such as `retention_ms`.
As in RabbitMQ, an *operator policy* applies on top of a queue's ordinary policy, mainly to impose limits.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import fields
from difflib import get_close_matches
from typing import Any, Literal

from msgspec import Struct

from cluster.model.features import LEVEL_7, LEVEL_8, LEVEL_9
from cluster.model.field_tables import check_short_text, encode_arguments
from cluster.model.level_rules import PLAIN, Keys, OneOf, Rule
from cluster.model.rules import RETRY_TYPES
from cluster.model.topic_settings import OVERFLOWS, QueueSettings, TopicSettings, setting_level
from cluster.policies.patterns import check_pattern
from plait.wire.errors import SettingInvalid
from plait.wire.names import NAME_BYTES_MAX
from plait.wire.queue_arguments import interval_ms

Target = Literal["exchange", "classic", "quorum", "stream"]
_QUEUES: tuple[Target, ...] = ("classic", "quorum")
_QUEUES_AND_STREAMS: tuple[Target, ...] = (*_QUEUES, "stream")
APPLY_TO: dict[str, tuple[Target, ...]] = {
    "all": (*_QUEUES_AND_STREAMS, "exchange"),
    "queues": _QUEUES_AND_STREAMS,
    "exchanges": ("exchange",),
    "classic_queues": ("classic",),
    "quorum_queues": ("quorum",),
    "streams": ("stream",),
}


class _Values(Struct, frozen=True):
    """The valid values of a key. `has` tests one."""

    description: str
    has: Callable[[Any], bool]
    schema: dict[str, Any]
    """As JSON Schema."""


def _integers(low: int, unit: str = "") -> _Values:
    schema = {"type": "integer", "minimum": low, "x-unit": unit}
    return _Values(f"a whole number from {low}", lambda value: type(value) is int and low <= value < 2**63, schema)


def _one_of(*choices: object) -> _Values:
    listing = ", ".join(map(str, choices))
    return _Values(
        f"one of {listing}",
        lambda value: type(value) is type(choices[0]) and value in choices,  # so that True does not pass for 1
        {"enum": [*choices]},
    )


_NAMES = _Values(
    f"text of at most {NAME_BYTES_MAX} bytes",
    lambda value: type(value) is str and len(value.encode()) <= NAME_BYTES_MAX,
    {"type": "string"},
)
_AGES = _Values(
    "an age such as 7D or 30m",
    lambda value: type(value) is str and bool(interval_ms(value)),
    {"type": "string", "description": "Such as 7D or 30m."},
)
_LOCATORS = _one_of("client-local", "balanced", "random", "least-leaders", "min-masters")


class _Key(Struct, frozen=True):
    since: Rule
    """The feature level that the key needs, or a rule for its values."""
    values: _Values
    queue_types: tuple[Target, ...]
    """As in RabbitMQ, a policy with the key does not match a queue of another type."""
    for_operators: bool = False
    """Whether an operator policy may have the key."""


KEYS = {
    "message-ttl": _Key(LEVEL_7, _integers(0, "milliseconds"), _QUEUES, for_operators=True),
    "expires": _Key(LEVEL_7, _integers(1, "milliseconds"), _QUEUES, for_operators=True),
    "max-length": _Key(LEVEL_7, _integers(0), _QUEUES, for_operators=True),
    "max-length-bytes": _Key(LEVEL_7, _integers(0, "bytes"), _QUEUES_AND_STREAMS, for_operators=True),
    "overflow": _Key(
        [LEVEL_7, OneOf(dict.fromkeys(OVERFLOWS, LEVEL_8))],
        _one_of("drop-head", "reject-publish", "reject-publish-dlx", *OVERFLOWS),
        _QUEUES,
        for_operators=True,
    ),
    "delivery-limit": _Key(
        LEVEL_7,
        # Any 64-bit integer is valid, because a negative one means unlimited.
        _Values("a whole number", _integers(-(2**63)).has, {"type": "integer"}),
        ("quorum",),
        for_operators=True,
    ),
    "dead-letter-exchange": _Key(LEVEL_7, _NAMES, _QUEUES),
    "dead-letter-routing-key": _Key(LEVEL_7, _NAMES, _QUEUES),
    "dead-letter-strategy": _Key(LEVEL_7, _one_of("at-most-once", "at-least-once"), ("quorum",)),
    "consumer-timeout": _Key(LEVEL_7, _integers(0, "milliseconds"), _QUEUES_AND_STREAMS),
    "max-age": _Key(LEVEL_7, _AGES, ("stream",)),
    "alternate-exchange": _Key(LEVEL_7, _NAMES, _QUEUES_AND_STREAMS),
    "queue-leader-locator": _Key(LEVEL_7, _LOCATORS, _QUEUES_AND_STREAMS),
    "queue-master-locator": _Key(LEVEL_7, _LOCATORS, ("classic",), for_operators=True),
}
"""Every key that a definition may have. The tables below, and the native settings, are added to it."""
RETRY_KEYS = {
    "delayed-retry-type": _Key(LEVEL_9, _one_of("disabled", *RETRY_TYPES), ("quorum",), for_operators=True),
    "delayed-retry-min": _Key(LEVEL_9, _integers(1, "milliseconds"), ("quorum",), for_operators=True),
    "delayed-retry-max": _Key(LEVEL_9, _integers(1, "milliseconds"), ("quorum",), for_operators=True),
}
IGNORED_KEYS = {
    "queue-mode": _Key(LEVEL_7, _one_of("default", "lazy"), ("classic",)),
    "queue-version": _Key(LEVEL_7, _one_of(1, 2), _QUEUES_AND_STREAMS, for_operators=True),
    "target-group-size": _Key(LEVEL_7, _integers(1), ("quorum",), for_operators=True),
    "max-in-memory-length": _Key(LEVEL_7, _integers(0), ("quorum",), for_operators=True),
    "max-in-memory-bytes": _Key(LEVEL_7, _integers(0), ("quorum",), for_operators=True),
    "initial-cluster-size": _Key(LEVEL_7, _integers(0), ("stream",)),
    "stream-max-segment-size-bytes": _Key(LEVEL_7, _integers(0), ("stream",)),
    "stream-filter-size-bytes": _Key(LEVEL_7, _integers(16), _QUEUES_AND_STREAMS),
}
"""These tune RabbitMQ's storage and placement, and have no effect here."""
_ANY = _Values("any value", lambda value: True, {})
_MIRRORING = ("mode", "params", "sync-mode", "sync-batch-size", "promote-on-shutdown", "promote-on-failure")
_PLUGINS = ("federation-upstream", "federation-upstream-set", "federation-upstream-pattern", "shards-per-node")
IMPORTED_KEYS = {f"ha-{name}": _Key(LEVEL_8, _ANY, ("classic",), for_operators=True) for name in _MIRRORING}
"""Keys of RabbitMQ 3 and of plugins, which only an import accepts.

They configure nothing. But like every key, they limit the queue types that the policy matches (`Policy.targets`).
"""
IMPORTED_KEYS |= {name: _Key(LEVEL_8, _ANY, _QUEUES_AND_STREAMS) for name in (*_PLUGINS, "routing-key")}

_QUEUE_SETTINGS = {setting.name: setting for setting in fields(QueueSettings) if setting.metadata["policy"]}
_TOPIC_SETTINGS = {setting.name: setting for setting in fields(TopicSettings) if setting.metadata["policy"]}
NATIVE = _TOPIC_SETTINGS | _QUEUE_SETTINGS
"""The declarations of the settings that a policy can carry under their own names."""


def _native_key(name: str) -> _Key:
    """Describe a native setting as a key.

    It takes any value here, because `check_fields` runs the setting's own validator. Operator policies may set
    only limits, for which the lower of two values applies.
    """
    queue_types: tuple[Target, ...] = ()
    if name in _QUEUE_SETTINGS:
        queue_types += _QUEUES
    if name in _TOPIC_SETTINGS:
        queue_types += ("stream",)
    is_limit = NATIVE[name].metadata["policy"] == "lower"  # a limit is declared with `policy="lower"`
    return _Key([LEVEL_8, setting_level(NATIVE[name])], _ANY, queue_types, for_operators=is_limit)


KEYS |= RETRY_KEYS | IGNORED_KEYS | IMPORTED_KEYS
KEYS |= {name: _native_key(name) for name in NATIVE if name not in KEYS}


def native_settings(definition: dict[str, Any]) -> dict[str, Any]:
    """Return the native settings in a definition."""
    native = {name: value for name, value in definition.items() if name in NATIVE}
    # RabbitMQ has the key "overflow" too, so only the value shows whether it is the native setting.
    if "overflow" in native and native["overflow"] not in OVERFLOWS:
        del native["overflow"]
    return native


class Policy(Struct, frozen=True):
    name: str
    pattern: str
    """A regular expression that is searched for in names, without their namespace."""
    apply_to: str = "all"
    priority: int = 0
    definition: dict[str, Any] = {}
    operator: bool = False

    @property
    def targets(self) -> set[Target]:
        """What the policy can apply to: `apply_to`, less the queue types that do not support all of its keys."""
        targets = set(APPLY_TO[self.apply_to])
        for key in self.definition:
            targets &= {*KEYS[key].queue_types, "exchange"}  # no key rules out exchanges
        return targets


class AppliedPolicies(Struct, frozen=True):
    """The names of the policies that apply to a queue, topic or exchange, and their combined definition."""

    policy: str | None = None
    operator_policy: str | None = None
    definition: dict[str, Any] = {}
    operator_keys: Collection[str] = ()
    """The keys whose values come from the operator policy."""

    def source(self, key: str) -> str:
        return f"operator policy {self.operator_policy}" if key in self.operator_keys else f"policy {self.policy}"


NO_POLICIES = AppliedPolicies()


def combine(policy: Policy | None, operator: Policy | None) -> AppliedPolicies:
    """Merge a policy and an operator policy.

    Of two numbers the stricter one applies. Otherwise the operator policy wins.
    """
    if operator is None:
        return NO_POLICIES if policy is None else AppliedPolicies(policy.name, None, policy.definition)
    ordinary = policy.definition if policy else {}
    imposed = {}  # the operator policy's values that take effect
    for key, value in operator.definition.items():
        is_limit = isinstance(value, int | float | None) and key not in IMPORTED_KEYS
        if is_limit and key in ordinary:
            stricter_value = _stricter(key, value, ordinary[key])
            if stricter_value != value:
                continue  # the ordinary policy's limit stays
        imposed[key] = value
    return AppliedPolicies(policy.name if policy else None, operator.name, ordinary | imposed, tuple(imposed))


def _stricter(key: str, first: Any, second: Any) -> Any:
    if key == "delayed-retry-min":  # a lower bound, so the higher value is stricter
        return max(first, second)
    return lower(first, second)


def lower(first: Any, second: Any) -> Any:
    """Return the stricter of two limits. None or a negative one means unlimited."""
    return min(first, second, key=_limit_order)


def _limit_order(limit: Any) -> tuple[bool, int]:
    """Return a sort key that puts real limits first, in ascending order."""
    is_unlimited = limit is None or limit < 0
    return is_unlimited, limit or 0


def _key_level(key: _Key) -> Rule:
    """Add the key's choices to its rule, so that a test pins them."""
    return [key.since, OneOf(dict.fromkeys(key.values.schema.get("enum", ()), PLAIN))]


POLICY_LEVELS: dict[str, Rule] = {
    "apply_to": OneOf(dict.fromkeys(APPLY_TO, LEVEL_7)),
    "definition": Keys({name: _key_level(key) for name, key in KEYS.items()}),
}
"""The feature levels of a policy's fields."""


def check_policy(policy: Policy) -> None:
    """Validate a new policy. Raises NameInvalid, BadRequest or SettingInvalid."""
    check_fields(policy)
    check_pattern(policy.pattern)


def check_fields(policy: Policy) -> None:
    """Check all but the pattern, whose validity may depend on the version of Plait."""
    check_short_text("policy name", policy.name, min_bytes=1)
    encode_arguments(policy.definition)  # raises if it cannot be stored
    if policy.apply_to not in APPLY_TO:
        raise SettingInvalid(f"apply-to must be one of {', '.join(APPLY_TO)}, not {policy.apply_to!r:.60}")
    if type(policy.priority) is not int or abs(policy.priority) >= 2**63:
        raise SettingInvalid(f"a policy's priority must be a 64-bit whole number, not {policy.priority!r:.60}")
    if not policy.definition:
        raise SettingInvalid("no policy provided: the definition needs at least one key, such as max-length")
    known = [name for name, key in KEYS.items() if key.for_operators or not policy.operator]
    for name, value in policy.definition.items():
        if name not in known:
            suggestions = [key_name for key_name in known if key_name not in IMPORTED_KEYS]
            close = get_close_matches(name, suggestions, n=1, cutoff=0.8)
            hint = f"did you mean {close[0]}?" if close else f"use {', '.join(suggestions)}"
            kind = "operator policy" if policy.operator else "policy"
            raise SettingInvalid(f"{name!r} is not a recognised {kind} setting; {hint}")
        values = KEYS[name].values
        if not values.has(value):
            raise SettingInvalid(f"policy setting {name} must be {values.description}, not {value!r:.60}")
    for name, value in native_settings(policy.definition).items():
        NATIVE[name].metadata["check"](name, value)
    _check_delayed_retry(policy.definition)


def _check_delayed_retry(definition: dict[str, Any]) -> None:
    retry_type = definition.get("delayed-retry-type")
    min_ms = definition.get("delayed-retry-min")
    max_ms = definition.get("delayed-retry-max")
    if retry_type in RETRY_TYPES and min_ms is None:
        raise SettingInvalid(f"policy setting delayed-retry-type is {retry_type}: set delayed-retry-min too")
    if min_ms is not None and max_ms is not None and max_ms < min_ms:
        raise SettingInvalid(
            f"policy setting delayed-retry-max is {max_ms:,}, below delayed-retry-min, {min_ms:,}"
        )
