"""Reads what a published record's headers say about who sent it and where it came from.

The gateways and the broker write these headers after checking their facts, and consumers and redrives trust them.
Native, Kafka and HTTP clients write headers themselves, so node/broker/access/origins.py checks theirs.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Literal, NamedTuple

from plait.wire.amqp.properties import decode_properties
from plait.wire.amqp.tables import MALFORMED
from plait.wire.batch import read_headers
from plait.wire.headers import dead_letters
from plait.wire.headers.jobs import AFTER
from plait.wire.headers.protocols import AMQP_PROPERTIES
from plait.wire.headers.routing import EXCHANGE
from plait.wire.mapping.sqs import MESSAGE_ID, SENDER

_NAMES = tuple(
    name.encode() for name in (AMQP_PROPERTIES, SENDER, MESSAGE_ID, EXCHANGE, dead_letters.REASON, AFTER)
)


class Origin(NamedTuple):
    kind: Literal["user", "message id", "exchange", "dead letter", "awaited jobs"]
    name: str
    header: str
    """The header that says so."""


def origins_in_packed(packed_headers: Iterable[bytes]) -> Iterator[Origin]:
    for packed in packed_headers:
        if _may_have_origin(packed):
            yield from origins_in(read_headers(packed))


def origins_in(headers: dead_letters.Headers) -> Iterator[Origin]:
    """Every header counts, also if a later one has the same name."""
    for name, value in headers:
        if not value:
            continue
        if name == AMQP_PROPERTIES:
            with suppress(*MALFORMED):  # consumers ignore such properties
                user_id = decode_properties(value).get("user_id")
                if user_id is not None:
                    yield Origin("user", _text(user_id), name)
        elif name == SENDER:
            yield Origin("user", _text(value), name)
        elif name == MESSAGE_ID:
            yield Origin("message id", "", name)
        elif name == EXCHANGE:
            yield Origin("exchange", _text(value), name)
        elif name == AFTER:
            _, _, queue = value.partition(b"@")
            yield Origin("awaited jobs", _text(queue), name)
    for death in dead_letters.read_deaths(headers):
        yield Origin("dead letter", death.queue, f"{dead_letters.PREFIX}*")


def _may_have_origin(data: bytes) -> bool:
    return any(name in data for name in _NAMES)


def _text(value: bytes) -> str:
    return value.decode(errors="backslashreplace")
