"""SQS's queue attributes: validation, and translation to and from a queue's settings."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

import msgspec
from msgspec import Struct

from cluster.model.rules import KEEPS_UNMOVED
from cluster.model.topic_settings import LEASE_MS_MIN
from gateways.sqs.errors import AwsError
from gateways.sqs.queue import MESSAGE_BYTES_MAX, WAIT_S_MAX, SqsQueue
from gateways.sqs.redrive_policy import (
    ALLOW_POLICY,
    REDRIVE_POLICY,
    canonical_policy,
    redrive_policy,
    redrive_settings,
)
from gateways.sqs.request import Request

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
_FIFO_ONLY = ("FifoQueue", "ContentBasedDeduplication", "DeduplicationScope", "FifoThroughputLimit")
_SSE = "SqsManagedSseEnabled"  # SSE is server-side encryption, with either SQS's own key or a KMS key
_KMS_KEY = "KmsMasterKeyId"
_KMS_REUSE = "KmsDataKeyReusePeriodSeconds"
_KMS_REUSE_DEFAULT = "300"
NO_ENCRYPTION = "Plait does not encrypt stored messages; remove the attribute, and use encrypted volumes"
NO_DENY = "Plait does not enforce policies, so a Deny would have no effect; use Plait's permissions"
_OPTIONAL = ("Policy", ALLOW_POLICY, REDRIVE_POLICY, _KMS_KEY, _KMS_REUSE)
"""The attributes that an empty value removes or resets."""
_SETTINGS = {"DelaySeconds": "delay_ms", "MessageRetentionPeriod": "max_age_ms", "VisibilityTimeout": "lease_ms"}
"""The attributes that are stored as Plait's own settings. The others are stored as text in `attributes`."""
SETTABLE = frozenset((*_RANGES, *_CHOICES, *_OPTIONAL))


class Attributes(Struct, frozen=True):
    """The valid attributes of a request."""

    values: dict[str, str]
    """The values in the canonical form that `describe` returns. An empty value removes an attribute."""
    redrive: dict[str, Any]
    """The settings for the RedrivePolicy, if one was given."""

    def settings(self, queue: SqsQueue) -> dict[str, Any]:
        """Return the settings that give a queue these attributes. Raises AwsError."""
        after_change = stored_attributes(queue) | self.values
        if (
            after_change.get("FifoThroughputLimit") == "perMessageGroupId"
            and after_change["DeduplicationScope"] == "queue"
        ):
            raise invalid_value("FifoThroughputLimit", "perMessageGroupId needs DeduplicationScope messageGroup")

        values = self.values
        text_attributes = {name: text or None for name, text in values.items() if name not in _SETTINGS}
        settings = queue.with_attributes(text_attributes)  # None removes an attribute
        settings |= {setting: int(values[name]) * 1_000 for name, setting in _SETTINGS.items() if name in values}
        if settings.get("lease_ms") == 0:
            settings["lease_ms"] = LEASE_MS_MIN  # the shortest lease stands for a visibility timeout of 0
        if self.redrive:
            # As in SQS, a message at its receive limit stays queued if the dead-letter queue is gone or unset.
            settings["attributes"][KEEPS_UNMOVED] = "true"
        return settings | self.redrive

    def differences(self, queue: SqsQueue) -> list[str]:
        """Return the names of the given attributes whose values differ from the queue's."""
        current = stored_attributes(queue)
        names = [
            name for name, text in self.values.items() if name != REDRIVE_POLICY and current.get(name, "") != text
        ]
        # The redrive policy is compared by the settings that it gives, not by its text.
        if any(getattr(queue.settings, setting) != value for setting, value in self.redrive.items()):
            names.append(REDRIVE_POLICY)
        return names


async def parse_attributes(request: Request, queue: SqsQueue, given: Mapping[str, str]) -> Attributes:
    """Validate the attributes for a queue. Raises AwsError."""
    values = checked_values(queue, given)
    policy = values.get(REDRIVE_POLICY)
    return Attributes(values, {} if policy is None else await redrive_settings(request, queue.name, policy))


def checked_values(queue: SqsQueue, given: Mapping[str, str]) -> dict[str, str]:
    values = {name: normalize(name, text) for name, text in given.items()}
    for name in _FIFO_ONLY:
        if name in values and not queue.fifo:
            if name in ("FifoQueue", "ContentBasedDeduplication"):
                raise unknown_attribute(name)
            raise AwsError(
                "InvalidAttributeName", f"You can specify the {name} only when FifoQueue is set to true."
            )
    # FifoQueue is not stored, because the queue's name shows the type. The loop above has refused it for a
    # standard queue. For a FIFO queue, any value but "true" would change the type.
    if values.pop("FifoQueue", "true") != "true":
        raise invalid_value("FifoQueue", "Modifying queue type is not supported")
    if values.get(_KMS_KEY):
        raise invalid_value(_KMS_KEY, NO_ENCRYPTION)
    if values.get(_SSE) == "true":
        raise invalid_value(_SSE, NO_ENCRYPTION)
    return values


def describe(request: Request, queue: SqsQueue) -> dict[str, str]:
    """Return the settable attributes that a queue has."""
    values = stored_attributes(queue) | {REDRIVE_POLICY: redrive_policy(request, queue) or ""}
    if values[_KMS_REUSE] == _KMS_REUSE_DEFAULT:  # AWS reports it without a KMS key only if it was changed
        del values[_KMS_REUSE]
    return {name: text for name, text in values.items() if text}


def stored_attributes(queue: SqsQueue) -> dict[str, str]:
    """Return the attributes with their defaults. A queue without an age limit reports SQS's maximum retention."""
    settings = queue.settings
    values = {
        "DelaySeconds": _seconds(settings.delay_ms),
        "MaximumMessageSize": str(queue.max_message_bytes),
        "MessageRetentionPeriod": _seconds(settings.max_age_ms or RETENTION_S_MAX * 1_000),
        "ReceiveMessageWaitTimeSeconds": str(queue.wait_s),
        # Report the queue's own timeout, even if a policy overrides it.
        "VisibilityTimeout": _seconds(replace(queue, policy_lease_ms=0).visibility_ms),
        _SSE: "false",
        _KMS_REUSE: _KMS_REUSE_DEFAULT,
    }
    if queue.fifo:
        for name in _FIFO_ONLY:
            default = _CHOICES[name][0]
            values[name] = queue.attribute(name) or default
        values["FifoQueue"] = "true"
    for name in _OPTIONAL:
        text = queue.attribute(name)
        if text:
            values[name] = text
    values.pop(_KMS_KEY, None)  # earlier releases stored it
    if ALLOW_POLICY in values:  # earlier releases stored it as it was sent
        with suppress(AwsError):
            values[ALLOW_POLICY] = canonical_policy(ALLOW_POLICY, values[ALLOW_POLICY])
    return values


def parse_document(name: str, text: str) -> dict[str, Any]:
    try:
        return msgspec.json.decode(text, type=dict[str, Any])
    except (msgspec.DecodeError, RecursionError):
        raise invalid_value(name, "it must be a JSON object") from None


def has_deny(policy: Mapping[str, Any]) -> bool:
    given = policy.get("Statement", [])
    statements = given if isinstance(given, list) else [given]
    effects = [statement.get("Effect") for statement in statements if isinstance(statement, dict)]
    return any(str(effect).lower() == "deny" for effect in effects)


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
        return _KMS_REUSE_DEFAULT if name == _KMS_REUSE else ""
    if name in _RANGES:
        low, high = _RANGES[name]
        is_number = text.isascii() and text.isdigit() and len(text) < 10  # no range needs more digits
        if not is_number or not low <= int(text) <= high:
            raise invalid_value(name, f"it must be a whole number from {low} to {high}, not {text!r:.100}")
        return str(int(text))
    if name in _CHOICES:
        choice = next((known for known in _CHOICES[name] if known.lower() == text.lower()), None)
        if choice is None:
            raise invalid_value(name, f"it must be {' or '.join(_CHOICES[name])}, not {text!r:.100}")
        return choice
    if name == "Policy":
        document = parse_document(name, text)
        if has_deny(document):
            raise invalid_value(name, NO_DENY)
        return msgspec.json.encode(document).decode() if document else ""
    if name in (REDRIVE_POLICY, ALLOW_POLICY):
        return "" if text == "{}" else canonical_policy(name, text)
    return text


def _seconds(duration_ms: int) -> str:
    return str((duration_ms + 999) // 1_000)  # rounded up
