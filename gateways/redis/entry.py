"""Encodes stream entries for replies."""

from __future__ import annotations

from collections.abc import Sequence

from gateways.redis.replies import Reply, encode
from gateways.redis.stream_ids import format_id
from node.broker.redis.streams import SEQUENCE_BITS, SEQUENCE_MAX, StreamEntry
from plait.mapping.redis import NO_HEADERS, to_fields

_BODY_ONLY = b"*2\r\n$%d\r\n%b\r\n*2\r\n$4\r\ndata\r\n$%d\r\n%b\r\n"


def entry_reply(entry: StreamEntry) -> Reply:
    return [format_id(entry.id), to_fields(entry.key, entry.value, entry.headers)]


def encode_entries(entries: Sequence[StreamEntry]) -> bytes:
    """Encode the `entry_reply` of each entry, which is the same in RESP2 and RESP3."""
    parts: list[bytes] = []
    ms_id, prefix = -SEQUENCE_MAX - 1, b""
    for entry_id, _, key, body, headers in entries:
        if not 0 <= (sequence := entry_id - ms_id) <= SEQUENCE_MAX:  # neighbours often share their millisecond
            sequence = entry_id & SEQUENCE_MAX
            ms_id, prefix = entry_id - sequence, b"%d-%%d" % (entry_id >> SEQUENCE_BITS)
        text = prefix % sequence
        if key is None and body is not None and headers == NO_HEADERS:
            parts.append(_BODY_ONLY % (len(text), text, len(body), body))
        else:
            parts.append(encode([text, to_fields(key, body, headers)], 2))
    return b"".join(parts)
