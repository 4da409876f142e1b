"""The record headers in which gateways keep what their protocol needs for a round trip."""

from plait.wire.headers import delivery

RESERVED_PREFIXES = ("plait.", "amqp.", "sqs.", "redis.")

AMQP_PROPERTIES = "amqp.properties"
"""The encoded properties of a message, including its table of application headers."""
AMQP_TEXT_PROPERTIES = {
    "content_type": "content-type",
    "content_encoding": "content-encoding",
    "correlation_id": delivery.CORRELATION_ID,
    "reply_to": delivery.REPLY_TO,
    "expiration": delivery.TTL,
}
"""The properties that are also stored as headers, with those headers' names."""

REDIS_PACKED = "redis.packed"
"""Marks a body that is the whole field list in MessagePack, because the fields cannot be headers."""
REDIS_ESCAPED = "redis.field."
"""Prefix of the header for a field whose name is reserved."""

SQS_TYPES = "sqs.types"
"""A JSON object that gives the data type of each attribute that is not a plain String."""
SQS_ESCAPED = "sqs.attribute."
"""Prefix of the header of an attribute whose own name would mean something to the broker or a gateway."""
