"""Refusals for clients of the other protocols that RabbitMQ serves."""

from __future__ import annotations

from gateways.amqp.frames import PROTOCOL_HEADER

_MQTT_UNACCEPTABLE_VERSION = b"\x20\x02\x00\x01"
_STOMP_ERROR = b"ERROR\nmessage:STOMP is not supported; this port serves AMQP 0-9-1\n\n\0"


def refusal(first_bytes: bytes) -> tuple[str, bytes]:
    """Return the protocol that begins with these eight bytes, or "" if it is unknown, and the response."""
    if first_bytes.startswith(b"\x10") and b"MQ" in first_bytes:
        return "MQTT", _MQTT_UNACCEPTABLE_VERSION
    if first_bytes.startswith((b"CONNECT\n", b"CONNECT\r", b"STOMP\n", b"STOMP\r")):
        return "STOMP", _STOMP_ERROR
    # Every AMQP version refuses another by sending its own header.
    return "AMQP 1.0" if first_bytes.startswith(b"AMQP") and first_bytes.endswith(
        b"\1\0\0"
    ) else "", PROTOCOL_HEADER
