"""SQS's queue attributes: validation, and translation to and from a queue's settings."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import msgspec

from cluster.model.topic_settings import KEEPS_UNMOVED, LEASE_MS_MIN, settings_to_mapping
from gateways.sqs.errors import AwsError
from gateways.sqs.queue import MESSAGE_BYTES_MAX, WAIT_S_MAX, SqsQueue
from gateways.sqs.redrive_policy import ALLOW_POLICY, check_allow_policy, redrive_policy, redrive_settings
from gateways.sqs.request import Request

REDRIVE_POLICY = "RedrivePolicy"
RETENTION_S_DEFAULT = 4 * 24 * 3_600
RETENTION_S_MAX = 14 * 24 * 3_600
TEXT_CHARACTERS_MAX = 20_480
"""Maximum length of an attribute's value. Only a policy comes near it."""

_RANGES = {
    "DelaySeconds": (0, 900),
    "KmsDataKeyReusePeriodSeconds": (60, 86_400),
    "MaximumMessageSize": (1_024, MESSAGE_BYTES_MAX),
    "MessageRetentionPeriod": (60, RETENTION_S_MAX),
    "ReceiveMessageWaitTimeSeconds": (0, WAIT_S_MAX),
    "VisibilityTimeout": (0, 43_200),
}
_CHOICES = {
    "ContentBasedDeduplication": ("false", "true"),
    "DeduplicationScope": ("queue", "messageGroup"),
    "FifoQueue": ("false", "true"),
    "FifoThroughputLimit": ("perQueue", "perMessageGroupId"),
    "SqsManagedSseEnabled": ("false", "true"),
}
"""The first choice is the default."""
_FIFO_ONLY = ("ContentBasedDeduplication", "DeduplicationScope", "FifoThroughputLimit")
_OPTIONAL = ("Policy", ALLOW_POLICY, "KmsMasterKeyId", "KmsDataKeyReusePeriodSeconds")
_SETTINGS = {"DelaySeconds": "delay_ms", "MessageRetentionPeriod": "max_age_ms", "VisibilityTimeout": "lease_ms"}
SETTABLE = frozenset((*_RANGES, *_CHOICES, *_OPTIONAL, REDRIVE_POLICY))


@dataclass(frozen=True, slots=True)
class Attributes:
    """The valid attributes of a request."""

    values: dict[str, str]
    """All but the RedrivePolicy, spelled as `describe` does. An empty value removes an attribute."""
    redrive: dict[str, Any]
    """The settings for the RedrivePolicy, if one was given."""

    def settings(self, queue: SqsQueue) -> dict[str, Any]:
        """Return the settings that give a queue these attributes. Raises AwsError."""
        values, merged = self.values, _stored(queue) | self.values
        if merged.get("FifoThroughputLimit") == "perMessageGroupId" and merged["DeduplicationScope"] == "queue":
            raise invalid_value("FifoThroughputLimit", "perMessageGroupId needs DeduplicationScope messageGroup")
        settings = queue.with_attributes(
            {key: text or None for key, text in values.items() if key not in _SETTINGS}
        )
        settings |= {setting: int(values[name]) * 1_000 for name, setting in _SETTINGS.items() if name in values}
        if settings.get("lease_ms") == 0:
            settings["lease_ms"] = LEASE_MS_MIN
        if self.redrive:
            settings["attributes"][KEEPS_UNMOVED] = "true"
        return settings | self.redrive

    def differences(self, queue: SqsQueue) -> list[str]:
        """Return the names of those that have another value on a queue."""
        current = _stored(queue)
        names = [name for name, text in self.values.items() if current.get(name, "") != text]
        if any(getattr(queue.settings, setting) != value for setting, value in self.redrive.items()):
            names.append(REDRIVE_POLICY)
        return names


async def parse_attributes(request: Request, queue: SqsQueue, given: Mapping[str, str]) -> Attributes:
    """Validate the attributes for a queue. Raises AwsError."""
    values, fifo = {name: normalize(name, text) for name, text in given.items()}, str(queue.fifo).lower()
    if values.pop("FifoQueue", fifo) != fifo:
        raise invalid_value("FifoQueue", "a queue's type cannot be changed")
    for name in () if queue.fifo else _FIFO_ONLY:
        if values.pop(name, "false") != "false":
            raise unknown_attribute(name)
    policy = values.pop(REDRIVE_POLICY, None)
    return Attributes(values, {} if policy is None else await redrive_settings(request, queue.name, policy))


def describe(request: Request, queue: SqsQueue) -> dict[str, str]:
    """Return the settable attributes that a queue has."""
    policy = redrive_policy(request, settings_to_mapping(queue.settings))
    return _stored(queue) | ({REDRIVE_POLICY: policy} if policy else {})


def _stored(queue: SqsQueue) -> dict[str, str]:
    """Return all but the RedrivePolicy. A queue without an age limit reports SQS's longest."""
    settings = queue.settings
    values = {
        "DelaySeconds": _seconds(settings.delay_ms),
        "MaximumMessageSize": str(queue.max_message_bytes),
        "MessageRetentionPeriod": _seconds(settings.max_age_ms or RETENTION_S_MAX * 1_000),
        "ReceiveMessageWaitTimeSeconds": str(queue.wait_s),
        "VisibilityTimeout": _seconds(queue.visibility_ms),
    }
    for name in ("SqsManagedSseEnabled", *(_FIFO_ONLY if queue.fifo else ())):
        values[name] = queue.attribute(name) or _CHOICES[name][0]
    if queue.fifo:
        values["FifoQueue"] = "true"
    if queue.attribute("KmsMasterKeyId"):
        values["KmsDataKeyReusePeriodSeconds"] = "300"
    return values | {name: text for name in _OPTIONAL if (text := queue.attribute(name))}


def parse_document(name: str, text: str) -> dict[str, Any]:
    try:
        return msgspec.json.decode(text, type=dict[str, Any])
    except (msgspec.DecodeError, RecursionError):
        raise invalid_value(name, "it must be a JSON object") from None


def unknown_attribute(name: str) -> AwsError:
    return AwsError("InvalidAttributeName", f"Unknown Attribute {name[:200]}.")


def invalid_value(name: str, reason: str) -> AwsError:
    return AwsError("InvalidAttributeValue", f"Invalid value for the parameter {name}. Reason: {reason}.")


def normalize(name: str, text: str) -> str:
    """Validate one attribute, and return its canonical text. Raises AwsError."""
    if name not in SETTABLE:
        raise unknown_attribute(name)
    if len(text) > TEXT_CHARACTERS_MAX:
        raise invalid_value(name, f"it has {len(text):,} characters, and at most {TEXT_CHARACTERS_MAX:,} fit")
    if not text and name in _OPTIONAL:
        return ""
    if name in _RANGES:
        low, high = _RANGES[name]
        if not (text.isascii() and text.isdigit() and len(text) < 10 and low <= int(text) <= high):
            raise invalid_value(name, f"it must be a whole number from {low} to {high}, not {text!r:.100}")
        return str(int(text))
    if name in _CHOICES:
        choice = next((each for each in _CHOICES[name] if each.lower() == text.lower()), None)
        if choice is None:
            raise invalid_value(name, f"it must be {' or '.join(_CHOICES[name])}, not {text!r:.100}")
        return choice
    if name == "Policy":
        document = parse_document(name, text)
        return msgspec.json.encode(document).decode() if document else ""
    if name == REDRIVE_POLICY and text == "{}":
        return ""
    return check_allow_policy(text) if name == ALLOW_POLICY else text


def _seconds(duration_ms: int) -> str:
    return str(-(-duration_ms // 1_000))
