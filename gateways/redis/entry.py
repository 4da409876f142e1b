"""Encodes stream entries for replies."""

from __future__ import annotations

from collections.abc import Sequence

from gateways.redis.replies import Reply, encode
from gateways.redis.stream_ids import format_id
from node.broker.redis.streams import SEQUENCE_BITS, SEQUENCE_MAX, StreamEntry
from plait.wire.mapping.redis import NO_HEADERS, to_fields

_BODY_ONLY = b"*2\r\n$%d\r\n%b\r\n*2\r\n$4\r\ndata\r\n$%d\r\n%b\r\n"
"""The encoding of [ID, ["data", body]], which is the most common entry."""


def entry_reply(entry: StreamEntry) -> Reply:
    return [format_id(entry.id), to_fields(entry.key, entry.value, entry.headers)]


def encode_entries(entries: Sequence[StreamEntry]) -> bytes:
    """Encode the `entry_reply` of each entry, which is the same in RESP2 and RESP3."""
    parts: list[bytes] = []
    # An ID is one integer: the milliseconds, then SEQUENCE_BITS of sequence number. Neighbouring entries often
    # share their millisecond, so that part is formatted once, into a template such as b"1700000000000-%d".
    first_id_of_ms = -SEQUENCE_MAX - 1  # so low that the first entry counts as another millisecond
    id_template = b""
    for entry_id, _, key, body, headers in entries:
        sequence = entry_id - first_id_of_ms
        if not 0 <= sequence <= SEQUENCE_MAX:  # another millisecond
            sequence = entry_id & SEQUENCE_MAX
            first_id_of_ms = entry_id - sequence
            id_template = b"%d-%%d" % (entry_id >> SEQUENCE_BITS)
        id_text = id_template % sequence
        if key is None and body is not None and headers == NO_HEADERS:
            parts.append(_BODY_ONLY % (len(id_text), id_text, len(body), body))
        else:
            parts.append(encode([id_text, to_fields(key, body, headers)], 2))  # as RESP2
    return b"".join(parts)
