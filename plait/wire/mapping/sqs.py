"""Translates between SQS messages and records.

The body is the record's value, and message attributes are ordinary headers. What else a round trip needs is in
`sqs.*` headers. Any client can set those, so reading them never fails.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Mapping
from hashlib import md5
from typing import NamedTuple

import msgspec
from msgspec import Struct

from plait.wire.batch import Record
from plait.wire.headers import delivery, jobs
from plait.wire.headers.protocols import SQS_ESCAPED, SQS_TYPES
from plait.wire.tenants import SQS_GROUP

MESSAGE_ID = "sqs.id"
SENDER = "sqs.sender"
TRACE = "sqs.trace"
GROUP_ID = SQS_GROUP
DEDUP_ID = "sqs.dedup"
KEY_ATTRIBUTE = "plait.key"
ENCODING_ATTRIBUTE = "plait.body-encoding"
"""Set to "base64" on a message whose value is not text that SQS allows."""

FORBIDDEN_CHARACTER = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")
"""A character that XML cannot carry, and SQS therefore refuses."""
ATTRIBUTE_NAME = re.compile(r"(?!aws\.|amazon\.|\.|.*\.\.)[\w.-]{1,256}(?<!\.)", re.IGNORECASE)
"""A valid name has no prefix of AWS, and no dot at its start, at its end or after another dot.

AWS documents only ASCII letters, but accepts all.
"""
DATA_TYPE = re.compile(r"(String|Number|Binary)(\..+)?")

_RESERVED_PREFIXES = ("plait.", "sqs.", "amqp.")
_SHARED_HEADERS = (delivery.CORRELATION_ID, delivery.REPLY_TO, jobs.TASK, jobs.NONCE)
"""Headers that are ordinary attributes in SQS, although their names have a reserved prefix."""
_TYPES_DECODER = msgspec.json.Decoder(dict[str, str])
# The bits of a UUID that hold its version and its variant, and their values in a random UUID.
_UUID_MASK = ~(0xF << 76 | 0x3 << 62)
_UUID_VERSION_4 = 0x4 << 76 | 0x2 << 62


class Attribute(NamedTuple):
    data_type: str
    """String, Number or Binary, optionally followed by a dot and a label."""
    value: bytes

    @property
    def is_binary(self) -> bool:
        return self.data_type.startswith("Binary")


class Message(Struct):
    message_id: str
    body: bytes
    """UTF-8 without a forbidden character."""
    attributes: dict[str, Attribute]
    sender: str = ""
    trace_header: str = ""
    group_id: str = ""
    dedup_id: str = ""


def format_id(bits: int) -> str:
    """Format 128 bits as a version 4 UUID."""
    text = f"{bits & _UUID_MASK | _UUID_VERSION_4:032x}"
    return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"


def size_of(body: bytes, attributes: Mapping[str, Attribute]) -> int:
    """Return the bytes that count towards SQS's size limits."""
    size_bytes = len(body)
    for name, (data_type, value) in attributes.items():
        size_bytes += len((name + data_type).encode()) + len(value)
    return size_bytes


def body_md5(body: bytes) -> str:
    return md5(body, usedforsecurity=False).hexdigest()


def attributes_md5(attributes: Mapping[str, Attribute]) -> str:
    """Compute MD5OfMessageAttributes, in the encoding that AWS specifies."""
    parts: list[bytes] = []
    for name, attribute in sorted(attributes.items()):
        transport = b"\2" if attribute.is_binary else b"\1"
        parts += _sized(name.encode()), _sized(attribute.data_type.encode()), transport, _sized(attribute.value)
    return body_md5(b"".join(parts))


def headers_of(message: Message) -> list[tuple[str, bytes | None]]:
    """Return the headers of a message's record. The caller adds delivery options."""
    headers: list[tuple[str, bytes | None]] = []
    types: dict[str, str] = {}
    for name, (data_type, value) in message.attributes.items():
        # A name that would mean something to the broker gets a prefix, as in "sqs.attribute.plait.delay".
        header = SQS_ESCAPED + name if _is_reserved(name) else name
        headers.append((header, value))
        if data_type != "String":
            types[name] = data_type
    if types:
        headers.append((SQS_TYPES, msgspec.json.encode(types)))
    for name, text in (
        (MESSAGE_ID, message.message_id),
        (SENDER, message.sender),
        (TRACE, message.trace_header),
        (GROUP_ID, message.group_id),
        (DEDUP_ID, message.dedup_id),
    ):
        if text:
            headers.append((name, text.encode()))
    return headers


def message_of(record: Record, fallback_id: str) -> Message:
    """Translate a record that was published through any protocol."""
    headers = {name: value for name, value in record.headers if value}
    types = _read_types(headers[SQS_TYPES]) if SQS_TYPES in headers else {}
    attributes: dict[str, Attribute] = {}
    for header, value in headers.items():
        if header.startswith(SQS_ESCAPED) or not _is_reserved(header):
            name = header.removeprefix(SQS_ESCAPED)
            if ATTRIBUTE_NAME.fullmatch(name):
                attributes[name] = _attribute(value, types.get(name, "String"))
    if record.key:
        attributes[KEY_ATTRIBUTE] = _attribute(record.key, "String")
    body = record.value or b""
    if body and not _text(body):
        body = b64encode(body)
        attributes[ENCODING_ATTRIBUTE] = Attribute("String", b"base64")
    is_from_sqs = MESSAGE_ID in headers
    # A message from another protocol has no `sqs.*` headers, and shows Plait's own group and deduplication id.
    return Message(
        _text(headers.get(MESSAGE_ID)) or fallback_id,
        body,
        attributes,
        _text(headers.get(SENDER)),
        _text(headers.get(TRACE)),
        _text(headers.get(GROUP_ID) or headers.get(delivery.GROUP)),
        _text(headers.get(DEDUP_ID if is_from_sqs else delivery.DEDUP)),
    )


def _is_reserved(name: str) -> bool:
    return name.startswith(_RESERVED_PREFIXES) and name not in _SHARED_HEADERS


def _read_types(encoded: bytes) -> dict[str, str]:
    try:
        types = _TYPES_DECODER.decode(encoded)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return {}
    return {
        name: data_type
        for name, data_type in types.items()
        if DATA_TYPE.fullmatch(data_type) and not FORBIDDEN_CHARACTER.search(data_type)
    }


def _attribute(value: bytes, data_type: str) -> Attribute:
    """Build an attribute. Its type becomes Binary if the value is not text that SQS allows."""
    if data_type.startswith("Binary") or _text(value):
        return Attribute(data_type, value)
    return Attribute("Binary", value)


def _text(value: bytes | None) -> str:
    """Decode text that SQS allows, or return "" for anything else."""
    if value is None:
        return ""
    try:
        text = value.decode()
    except UnicodeDecodeError:
        return ""
    return "" if FORBIDDEN_CHARACTER.search(text) else text


def _sized(value: bytes) -> bytes:
    return len(value).to_bytes(4) + value
