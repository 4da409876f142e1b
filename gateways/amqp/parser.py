"""Splits a client's bytes into commands: methods, and publishes joined with their content."""

from __future__ import annotations

from collections import deque
from functools import lru_cache
from struct import Struct
from typing import Final, cast

from gateways.amqp.codec import Method, decode_method
from gateways.amqp.errors import AmqpError, Code
from gateways.amqp.frames import BASIC_CLASS, BODY, END, FRAME_START, HEADER, HEARTBEAT, METHOD, OVERHEAD_BYTES
from gateways.amqp.limits import FRAME_BYTES_MAX, PARTIAL_BYTES_MAX
from gateways.amqp.methods import BasicAck, BasicPublish

_PUBLISH_ID: Final = b"\0\x3c\0\x28"
_ACK_ID: Final = b"\0\x3c\0\x50"
_ACK: Final = Struct(">4xQB")
_CONTENT_HEADER: Final = Struct(">HxxQ")
COMMAND_BYTES: Final = 512
"""Approximate memory of a parsed command, apart from its content."""


class Publish:
    """basic.publish with its content. If `body_bytes` is over the limit, the body is discarded and left empty."""

    __slots__ = ("body", "body_bytes", "method", "missing_bytes", "pieces", "properties")

    def __init__(self, method: BasicPublish) -> None:
        self.method = method
        self.properties = b""
        self.body = b""
        self.body_bytes = 0
        self.missing_bytes = -1
        """Body bytes still to come, or -1 before the content header."""
        self.pieces: bytearray | None = None


Command = Method | Publish


class CommandParser:
    __slots__ = ("_body_bytes_max", "_needed_bytes", "_partial", "_partial_bytes", "_tail", "frame_max")

    def __init__(self, body_bytes_max: int) -> None:
        self.frame_max = FRAME_BYTES_MAX
        self._body_bytes_max = body_bytes_max
        self._tail = bytearray()
        self._needed_bytes = 0
        self._partial: dict[int, Publish] = {}
        """Publishes whose content is incomplete, by channel."""
        self._partial_bytes = 0

    @property
    def pending_bytes(self) -> int:
        return len(self._tail) + self._partial_bytes

    def parse(self, data: bytes, commands: deque[tuple[int, Command, int]]) -> None:
        """Append (channel, command, size in memory) for each complete command. Raises AmqpError."""
        if self._tail:
            self._tail += data
            if len(self._tail) < self._needed_bytes:
                return
            data = bytes(self._tail)
        at, total, partial = 0, len(data), self._partial
        self._needed_bytes = OVERHEAD_BYTES
        while total - at >= FRAME_START.size:
            kind, channel, size = FRAME_START.unpack_from(data, at)
            if size > self.frame_max:  # like RabbitMQ, tolerate clients that forget the frame's overhead
                raise AmqpError(Code.FRAME_ERROR, f"frame size {size} is larger than frame_max {self.frame_max}")
            end = at + 7 + size
            if end >= total:
                self._needed_bytes = size + OVERHEAD_BYTES
                break
            if data[end] != END:
                raise AmqpError(Code.FRAME_ERROR, f"invalid frame end marker {data[end]}")
            payload = data[at + 7 : end]
            at = end + 1
            publish = partial.get(channel)
            if publish is not None:
                if self._add_content(publish, kind, payload):
                    del partial[channel]
                    commands.append(
                        (channel, publish, COMMAND_BYTES + len(publish.properties) + len(publish.body))
                    )
            elif kind != METHOD:
                _check_heartbeat(kind, channel)
            elif payload.startswith(_PUBLISH_ID):
                partial[channel] = Publish(_decode_publish(payload))
                self._partial_bytes += COMMAND_BYTES
            elif size == _ACK.size and payload.startswith(_ACK_ID):
                tag, bits = _ACK.unpack(payload)
                commands.append((channel, BasicAck(tag, bits & 1 == 1), COMMAND_BYTES))
            else:
                commands.append((channel, decode_method(payload), COMMAND_BYTES + size))
        self._tail = bytearray(data[at:])
        if self._partial_bytes > PARTIAL_BYTES_MAX + self._body_bytes_max:
            raise AmqpError(Code.RESOURCE_ERROR, "too many large messages are incomplete; send fewer at a time")

    def _add_content(self, publish: Publish, kind: int, payload: bytes) -> bool:
        """Return whether the message is complete."""
        size = len(payload)
        if publish.missing_bytes < 0:
            if kind != HEADER or size < _CONTENT_HEADER.size:
                raise AmqpError(Code.UNEXPECTED_FRAME, "expected content header for class 60, got another frame")
            class_id, body_bytes = _CONTENT_HEADER.unpack_from(payload)
            if class_id != BASIC_CLASS:
                raise AmqpError(Code.UNEXPECTED_FRAME, f"expected content header for class 60, got {class_id}")
            publish.missing_bytes = publish.body_bytes = body_bytes
            publish.properties = payload[12:]
            self._partial_bytes += size - 12
        elif kind != BODY:
            raise AmqpError(Code.UNEXPECTED_FRAME, "expected content body, got non content body frame instead")
        elif size > publish.missing_bytes:
            raise AmqpError(Code.FRAME_ERROR, f"the body is longer than the declared {publish.body_bytes} bytes")
        else:
            publish.missing_bytes -= size
            if size == publish.body_bytes:
                publish.body = payload
            elif publish.body_bytes <= self._body_bytes_max:
                if publish.pieces is None:
                    publish.pieces = bytearray()
                publish.pieces += payload
                self._partial_bytes += size
        if publish.missing_bytes:
            return False
        if publish.pieces is not None:
            publish.body, publish.pieces = bytes(publish.pieces), None
            self._partial_bytes -= len(publish.body)
        self._partial_bytes -= COMMAND_BYTES + len(publish.properties)
        return True


def _check_heartbeat(kind: int, channel: int) -> None:
    if kind not in (HEADER, BODY, HEARTBEAT):
        raise AmqpError(Code.FRAME_ERROR, f"unknown frame type {kind}")
    if kind != HEARTBEAT or channel:
        raise AmqpError(Code.UNEXPECTED_FRAME, f"expected method frame on channel {channel}, got type {kind}")


@lru_cache(maxsize=4_096)
def _decode_publish(payload: bytes) -> BasicPublish:
    return cast(BasicPublish, decode_method(payload))
