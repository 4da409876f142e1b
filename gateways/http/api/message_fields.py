"""Separates the headers that an application set from the fields that its protocol stores as headers."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from gateways.amqp.message import PROPERTIES
from gateways.amqp.properties import decode_properties
from gateways.amqp.tables import MALFORMED
from gateways.redis import entry
from gateways.sqs import message

Fields = list[tuple[str, bytes | None]]
_RESERVED = ("plait.", "amqp.", "sqs.", "redis.")
_AMQP_NUMBERS = ("delivery_mode", "priority", "timestamp")


def split_fields(stored: Sequence[tuple[str, bytes | None]]) -> tuple[Fields, Fields]:
    """Return (headers, properties). AMQP headers, SQS attributes and Redis fields are headers."""
    headers: Fields = []
    properties: Fields = []
    for name, value in stored:
        if escape := next((each for each in (entry.ESCAPED, message.ESCAPED) if name.startswith(each)), None):
            headers.append((name.removeprefix(escape), value))
        elif name == PROPERTIES and (decoded := _amqp_properties(value or b"")) is not None:
            properties += decoded
        else:
            (properties if name.startswith(_RESERVED) else headers).append((name, value))
    return headers, properties


def _amqp_properties(data: bytes) -> Fields | None:
    """Return None for invalid data, which a client of another protocol may have written."""
    with suppress(*MALFORMED):
        return [
            (f"amqp.{name}", b"%d" % int.from_bytes(value) if name in _AMQP_NUMBERS else value)
            for name, value in decode_properties(data).items()
            if name != "headers"
        ]
    return None
