"""Validate a published message, and derive from it what filter policies and subscribers see."""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from hashlib import sha256
from typing import Any
from urllib.parse import quote

import msgspec

from gateways.sqs.errors import SNS, AwsError
from gateways.sqs.message_checks import AttributeValue, checked_attribute
from gateways.sqs.queue import FIFO_SUFFIX
from gateways.sqs.request import Params
from gateways.sqs.sns.resources import invalid, json_object
from plait.common.times import format_time
from plait.wire.mapping.sqs import Attribute

SUBJECT = re.compile(r"[^\x00-\x1f\x7f]{1,100}")
ORDERING_ID = re.compile(r"[!-~]{1,128}")
ARRAY_TYPE = "String.Array"
NO_SIGNATURE = b64encode(b"unsigned").decode()
NO_CERTIFICATE_URL = "https://sns.us-east-1.amazonaws.com/SimpleNotificationService-unsigned.pem"
"""AWS's .NET SDK parses only a URL of this form, and other parsers require the field. No such file exists.

The region is fixed, because a client may name one that the SDK's pattern rejects.
"""
SIGNATURE_VERSIONS = ("1", "2")


class Content(Params, kw_only=True):
    """The parameters that Publish shares with the entries of PublishBatch."""

    message: str = ""
    subject: str | None = None
    message_structure: str = ""
    message_attributes: dict[str, AttributeValue] = msgspec.field(default_factory=dict)
    message_group_id: str | None = None
    message_deduplication_id: str | None = None

    @property
    def size_bytes(self) -> int:
        size_bytes = len(self.message.encode())
        for name, value in self.message_attributes.items():
            size_bytes += len((name + value.data_type + (value.string_value or "")).encode())
            size_bytes += len(value.binary_value or b"")
        return size_bytes


@dataclass
class Notification:
    text: str
    subject: str | None
    attributes: dict[str, Attribute]
    group_id: str | None
    dedup_id: str | None
    """Set if, and only if, the topic is a FIFO topic."""
    message_id: str = ""
    sequence_number: str = ""
    time_ms: int = 0

    @cached_property
    def body(self) -> bytes:
        return self.text.encode()

    @cached_property
    def body_document(self) -> dict[str, Any]:
        """What a filter policy on the message body sees. It is empty if the body is not a JSON object."""
        return json_object(self.text) or {}

    @cached_property
    def attributes_document(self) -> dict[str, Any]:
        """What a filter policy on message attributes sees. It ignores binary ones."""
        document: dict[str, Any] = {}
        for name, (data_type, value) in self.attributes.items():
            if data_type.startswith("Number"):
                document[name] = float(value)
            elif data_type.startswith("String"):
                document[name] = value.decode()
            if data_type == ARRAY_TYPE:  # replace the text with the array, unless it is not valid JSON
                with suppress(ValueError, RecursionError):
                    document[name] = msgspec.json.decode(value)
        return document

    def envelope(self, topic_arn: str, subscription_arn: str, endpoint: str, signature_version: str) -> bytes:
        if signature_version not in SIGNATURE_VERSIONS:  # earlier releases stored any value
            signature_version = "1"
        # Parsers of AWS's envelope require these fields, except from a FIFO topic. The signature never verifies.
        signature = {
            "SignatureVersion": signature_version,
            "Signature": NO_SIGNATURE,
            "SigningCertURL": NO_CERTIFICATE_URL,
        }
        quoted_arn = quote(subscription_arn, safe=":")
        is_fifo = self.dedup_id is not None
        fields = {
            "Type": "Notification",
            "MessageId": self.message_id,
            "SequenceNumber": self.sequence_number,
            "TopicArn": topic_arn,
            "Subject": self.subject,
            "Message": self.text,
            "Timestamp": format_time(self.time_ms),
            **({} if is_fifo else signature),
            "UnsubscribeURL": f"{endpoint}/?Action=Unsubscribe&SubscriptionArn={quoted_arn}",
            "MessageAttributes": {
                name: {
                    "Type": attribute.data_type,
                    "Value": (b64encode(attribute.value) if attribute.is_binary else attribute.value).decode(),
                }
                for name, attribute in self.attributes.items()
            },
        }
        encoded = msgspec.json.encode({name: value for name, value in fields.items() if value})
        # An SQS body must not contain these two characters, so replace them with their JSON escapes.
        return encoded.replace("\ufffe".encode(), rb"\ufffe").replace("\uffff".encode(), rb"\uffff")


def notification_of(
    content: Content, topic: str, topic_attributes: Mapping[str, str], path: str = ""
) -> Notification:
    """Validate a published message.

    `path` locates a batch entry in an error. Raises AwsError.
    """
    if content.subject is not None and not SUBJECT.fullmatch(content.subject):
        raise invalid("Subject")
    text = _text(content)
    if not text:
        raise invalid("Empty message")
    for name, attribute in content.message_attributes.items():
        if not attribute.data_type:
            raise AwsError(
                "ValidationError",
                f"1 validation error detected: Value null at '{path}messageAttributes.{name}.member.dataType' "
                "failed to satisfy constraint: Member must not be null",
            )
    attributes = {name: checked_attribute(name, value, SNS) for name, value in content.message_attributes.items()}
    group_id = content.message_group_id
    dedup_id = content.message_deduplication_id
    for name, value in (("MessageGroupId", group_id), ("MessageDeduplicationId", dedup_id)):
        if value is not None and not ORDERING_ID.fullmatch(value):
            raise invalid(f"{name} Reason: {value:.130} is not 1 to 128 ASCII letters, digits and punctuation")
    if not topic.endswith(FIFO_SUFFIX):
        if dedup_id is not None:
            raise invalid(
                "MessageDeduplicationId Reason: The request includes MessageDeduplicationId parameter that is "
                "not valid for this topic type"
            )
    elif group_id is None:
        raise invalid("The MessageGroupId parameter is required for FIFO topics")
    elif dedup_id is None:
        if topic_attributes.get("ContentBasedDeduplication") != "true":
            raise invalid(
                "The topic should either have ContentBasedDeduplication enabled or MessageDeduplicationId "
                "provided explicitly"
            )
        dedup_id = sha256(content.message.encode()).hexdigest()
    return Notification(text, content.subject, attributes, group_id, dedup_id)


def _text(content: Content) -> str:
    """Return the text for subscribers. With the structure "json", the message has one text per protocol."""
    if not content.message_structure:
        return content.message
    if content.message_structure != "json":
        raise invalid(f"MessageStructure Reason: it must be json, not {content.message_structure:.100}")
    by_protocol = json_object(content.message)
    if by_protocol is None:
        raise invalid("Message Structure - JSON message body failed to parse")
    texts = {protocol: text for protocol, text in by_protocol.items() if isinstance(text, str)}
    if "default" not in texts:
        raise invalid("Message Structure - No default entry in JSON message body")
    return texts.get("sqs", texts["default"])
