"""Frame encoding. Each function returns complete frames for the write buffer."""

from __future__ import annotations

from struct import Struct
from typing import Final

PROTOCOL_HEADER: Final = b"AMQP\0\0\x09\x01"
METHOD: Final = 1
HEADER: Final = 2
BODY: Final = 3
HEARTBEAT: Final = 8
END: Final = 0xCE
OVERHEAD_BYTES: Final = 8
BASIC_CLASS: Final = 60
HEARTBEAT_FRAME: Final = b"\x08\0\0\0\0\0\0\xce"

FRAME_START: Final = Struct(">BHI")
"""Type, channel and payload size."""
_CONTENT_START: Final = Struct(">BHIHxxQ")
_DELIVER_START: Final = Struct(">BHIHHB")
_DELIVERY_TAG: Final = Struct(">Q?")
_CONFIRM: Final = Struct(">BHIHHQ?B")


def frame(kind: int, channel: int, payload: bytes) -> bytes:
    return b"".join((FRAME_START.pack(kind, channel, len(payload)), payload, b"\xce"))


def content(channel: int, properties: bytes, body: bytes, frame_max: int) -> bytes:
    """Encode a content header and the body frames."""
    size = len(body)
    parts = [_CONTENT_START.pack(HEADER, channel, 12 + len(properties), BASIC_CLASS, size), properties, b"\xce"]
    step = frame_max - OVERHEAD_BYTES
    at = 0
    while at < size:
        piece = body[at : at + step]
        parts += (FRAME_START.pack(BODY, channel, len(piece)), piece, b"\xce")
        at += step
    return b"".join(parts)


def deliver(channel: int, consumer_tag: bytes, delivery_tag: int, redelivered: bool, route: bytes) -> bytes:
    """Encode basic.deliver, which `content` must follow. `route` is `Envelope.route`."""
    tag_bytes = len(consumer_tag)
    start = _DELIVER_START.pack(METHOD, channel, 14 + tag_bytes + len(route), BASIC_CLASS, 60, tag_bytes)
    return b"".join((start, consumer_tag, _DELIVERY_TAG.pack(delivery_tag, redelivered), route, b"\xce"))


def confirm(channel: int, stored: bool, number: int, multiple: bool) -> bytes:
    """Encode basic.ack, or basic.nack if the message was not stored."""
    return _CONFIRM.pack(METHOD, channel, 13, BASIC_CLASS, 80 if stored else 120, number, multiple, END)
