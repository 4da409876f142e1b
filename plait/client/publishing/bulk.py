"""Encoding and validation of the messages given to `publish_many`."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from itertools import repeat
from typing import Any

from anyio.lowlevel import checkpoint

from plait.client.messages.types import Message, Received, encode_message
from plait.client.messages.values import Text, Value, is_structured
from plait.client.publishing.accumulator import record_size, valid_timestamp
from plait.wire.batch.priority import PreparedHeaders
from plait.wire.errors import PlaitError
from plait.wire.headers.delivery import read_delivery

YIELD_MESSAGES = 2_000
"""Messages validated before other tasks get a turn."""

Publishable = Value | Message | Received
Encoded = tuple[bytes | None, bytes | None, Sequence[tuple[str, bytes | None]], int | None]
"""A record's value, key, headers and timestamp."""


def check_many(messages: object) -> None:
    """Raise TypeError for a single value, which would otherwise be published by character, byte or key."""
    if isinstance(messages, Text | Message | Received) or is_structured(messages):
        raise TypeError(
            f"publish_many takes a list of messages, got one {type(messages).__name__}; put it in a list"
        )


def encode_one(message: Publishable) -> Encoded:
    if type(message) is bytes:
        return message, None, (), None
    if isinstance(message, Message):
        return *encode_message(message.value, message.key, message.headers, message.delivery), message.timestamp_ms
    if isinstance(message, Received):
        headers = [(name, value or b"") for name, value in message.header_items]
        value = message.value if message.has_value or message.key is None else None
        return value, message.key, headers, message.timestamp_ms
    return *encode_message(message, None, None, {}), None


async def encode_all(messages: Collection[Publishable], for_queue: bool) -> tuple[Iterable[Encoded], int]:
    """Encode and validate every message. Return the records and the largest record's size."""
    values: list[Any] = list(messages)
    if set(map(type, values)) <= {bytes}:  # runs no bytecode per message
        return zip(values, repeat(None), repeat(()), repeat(None)), max(map(len, values), default=0)
    records: list[Encoded] = []
    largest_bytes = 0
    for index, message in enumerate(values):
        try:
            value, key, headers, timestamp_ms = record = encode_one(message)
            largest_bytes = max(largest_bytes, record_size(value, key, headers))
            if timestamp_ms is not None:
                valid_timestamp(timestamp_ms)
            if for_queue and headers and type(headers) is not PreparedHeaders:
                read_delivery(headers)
        except (TypeError, ValueError, PlaitError) as error:
            error.add_note(f"The message at index {index} is invalid, so no message was sent.")
            if isinstance(error, PlaitError):
                error.details["stored"] = 0
            raise
        records.append(record)
        if len(records) % YIELD_MESSAGES == 0:
            await checkpoint()
    return records, largest_bytes
