"""Wire encoding of Raft messages. This is on the replication hot path.

    message   = [tag, group, field, ...]       an Append ends with the count and byte size of its entries
    raw bytes = records | payloads | ...       one pair for each Append, in order

Entries use the write-ahead log format (storage/wal_format.py), so the leader encodes them once and followers write
them as received. The frame checksum protects them in transit. Their own checksums are for log readers.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from dataclasses import fields
from operator import attrgetter
from typing import Any

from plait.wire.errors import BadRequest
from replication.machine.interface import Entry
from replication.peers.protocol import NUMBER_MAX
from replication.raft import messages as raft
from replication.raft.messages import Append, Message
from replication.runtime.environment import Buffer
from replication.storage.entry_batch import EncodedEntries, EntryBatch, encode_entry_batch, payload_bytes_of
from replication.storage.wal_format import ENTRY, RECORD_BYTES, decode_rows

COPY_BYTES = 2_048
"""Mean entry size up to which payloads are copied out of the frame instead of referenced.

A memoryview costs more than a small copy, keeps the frame alive and adds garbage collector work (measured: a third
of the time for 650 entries of 100 bytes).
"""

KINDS: tuple[type[Any], ...] = (
    raft.VoteRequest,
    raft.VoteResponse,
    raft.Append,
    raft.AppendResponse,
    raft.Heartbeat,
    raft.HeartbeatResponse,
    raft.SnapshotOffer,
    raft.TimeoutNow,
    raft.Quiesce,
    raft.QuiesceResponse,
    raft.Removed,
    raft.Lost,
)
"""Message types in wire tag order, starting at 1. Never reorder; a new type needs a new protocol version."""

_APPEND = KINDS.index(Append) + 1
_SHAPES: dict[int, list[type]] = {
    tag: [int, int, *(bool if field.type in ("bool", bool) else int for field in fields(kind))]
    for tag, kind in enumerate(KINDS, 1)
}
_SHAPES[_APPEND] = [int] * 11  # tag, group, 7 fields, count of entries, their bytes
_MAKE: dict[int, Callable[..., Message]] = dict(enumerate(KINDS, 1))
_READ: dict[type[Any], tuple[int, Callable[[Any], tuple[Any, ...]]]] = {
    kind: (tag, attrgetter(*(field.name for field in fields(kind)))) for tag, kind in enumerate(KINDS, 1)
}

Addressed = tuple[int, Message]
"""A Raft group id and a message for that group."""


def payload_bytes(message: Message) -> int:
    """Return the payload size of an Append, or 0 for other messages."""
    return payload_bytes_of(message.entries) if type(message) is Append else 0


def encode_message(group: int, message: Message, parts: list[Buffer]) -> list[Any]:
    """Return a message's fields and append its raw bytes to `parts`. Raises ValueError if it is invalid."""
    if type(message) is Append:
        return _encode_append(group, message, parts)
    tag, read = _READ[type(message)]
    return [tag, group, *read(message)]


def decode_messages(rows: Sequence[Any], raw: memoryview) -> list[Addressed]:
    """Decode a frame's messages. Raises BadRequest if any is malformed, which invalidates the whole frame."""
    batch: list[Addressed] = []
    offset = 0
    for row in rows:
        tag = row[0] if type(row) is list and row else 0
        if type(tag) is not int or tag not in _SHAPES:
            raise _malformed("a message of a kind that this version does not know")
        if list(map(type, row)) != _SHAPES[tag] or min(row) < 0 or max(row) > NUMBER_MAX:
            raise _malformed(f"invalid {KINDS[tag - 1].__name__} fields")
        if tag == _APPEND:
            batch.append(_decode_append(row, raw, offset))
            offset += row[-1]
        else:
            batch.append((row[1], _MAKE[tag](*row[2:])))
    if offset != len(raw):
        raise _malformed("message sizes that do not add up to the frame size")
    return batch


def _encode_append(group: int, message: Append, parts: list[Buffer]) -> list[Any]:
    entries = message.entries
    count, size_bytes = len(entries), 0
    if count:
        if entries[-1].index != message.previous_index + count:
            raise ValueError("an append's entries must follow one another")
        try:
            found = encode_entry_batch(group, entries)
        except struct.error as error:
            raise ValueError(f"entries after {message.previous_index} cannot be sent: {error}") from None
        parts.append(found.records)
        parts += found.payloads
        size_bytes = len(found.records) + found.payload_bytes
    head = [_APPEND, group, message.source, message.target, message.term, message.previous_index]
    return [*head, message.previous_term, message.commit, message.sequence, count, size_bytes]


def _decode_append(row: list[Any], raw: memoryview, offset: int) -> Addressed:
    _, group, source, target, term, previous, previous_term, commit, sequence, count, size_bytes = row
    if offset + size_bytes > len(raw) or (not count and size_bytes):
        raise _malformed("an append that is larger than its frame")
    entries = decode_entries(group, previous, count, raw[offset : offset + size_bytes]) if count else []
    return group, Append(source, target, term, previous, previous_term, entries, commit, sequence)


def decode_entries(group: int, previous_index: int, count: int, raw: memoryview) -> EntryBatch:
    """Decode `count` log records and their payloads, which must fill `raw` exactly. Raises BadRequest."""
    start = RECORD_BYTES * count
    if count <= 0 or start > len(raw):
        raise _malformed("an entry count that does not fit its size")
    data = raw if len(raw) > COPY_BYTES * count else bytes(raw)
    entries: list[Entry] = []
    end = start
    for type_, kind, flags, records, owner, index, term, base_offset, length, _, _ in decode_rows(raw, count):
        if type_ != ENTRY or flags or owner != group:
            raise _malformed("records that are not entries of this group")
        previous_index += 1
        if index != previous_index:
            raise _malformed("an append with gaps")
        entries.append(Entry(index, term, kind, base_offset, records, data[end : end + length]))
        end += length
    if end != len(raw):
        raise _malformed("entry lengths that do not add up to the payload size")
    return EntryBatch(
        entries, EncodedEntries(group, bytes(data[:start]), (memoryview(data)[start:],), len(data) - start)
    )


def _malformed(problem: str) -> BadRequest:
    return BadRequest(f"a peer's frame cannot be read: it has {problem}; the connection ends")
