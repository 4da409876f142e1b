"""Reads the values that a file or a form gives as text: durations, sizes, and quoted numbers and booleans.

Templates quote everything, so `partitions: "2"` must mean 2. A name, such as `dead_letter: "2"`, stays text.
"""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import fields
from typing import Any

import msgspec

from cluster.catalogue.cluster_settings import ClusterSettings
from cluster.model.subscription_settings import SubscriptionSettings
from cluster.model.topic_settings import QueueSettings, TopicSettings
from cluster.policies.policy import KEYS
from plait.config.values import parse_duration_ms, parse_size
from plait.wire.errors import BadRequest
from plait.wire.queue_arguments import NUMBER_AND_BOOLEAN_ARGUMENTS
from plait.wire.quotas import QUOTAS

_NOT_TEXT = {
    *(
        setting.name
        for settings in (QueueSettings, TopicSettings, SubscriptionSettings, ClusterSettings)
        for setting in fields(settings)
        if re.match(r"(int|bool)\b", str(setting.type))
    ),
    *(name for name, key in KEYS.items() if key.values.schema.get("type") == "integer"),
    *NUMBER_AND_BOOLEAN_ARGUMENTS,
    *QUOTAS,
    "keep_old_ms",
    "redis",
}
"""The settings, policy keys, AMQP arguments and quotas whose values are numbers or booleans."""
_POLICY_DURATIONS = {name for name, key in KEYS.items() if key.values.schema.get("x-unit") == "milliseconds"}


def unquoted(values: dict[str, Any]) -> dict[str, Any]:
    """Turn the quoted numbers and booleans into plain ones. Other text stays, for the value's own check."""
    parsed = dict(values)
    for name, value in values.items():
        if name in _NOT_TEXT and isinstance(value, str):
            with suppress(msgspec.ValidationError):
                parsed[name] = msgspec.convert(value, int | bool, strict=False)
    return parsed


def with_units(values: dict[str, Any]) -> dict[str, Any]:
    return parse_units(unquoted(values))


def parse_units(values: dict[str, Any]) -> dict[str, Any]:
    """Parse the durations and sizes, such as 7d or 1GiB. Raises BadRequest."""
    parsed = dict(values)
    for name, value in parsed.items():
        try:
            if isinstance(value, str) and "bytes" in name:
                parsed[name] = parse_size(value)
            elif isinstance(value, str) and (name.endswith("_ms") or name in _POLICY_DURATIONS):
                parsed[name] = parse_duration_ms(value)
        except ValueError as error:
            raise BadRequest(f"{name} is {value!r:.60}: {error}") from None
    return parsed
