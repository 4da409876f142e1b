"""Encoding of a partition's Raft log entries: record batches and commands.

    batch entry    version u8 | flags u8 | log time i64 | forward incarnation u64 | forward request u64 |
                   with HAS_PRODUCERS: length u32, (producer id i64, epoch i16, sequence i32) per record |
                   with HAS_ATTRIBUTES: length u32, CBOR [[first, last, deliver at, ...], ...] |
                   with HAS_STAMP: length u32, CBOR Stamp | RecordBatch
    command entry  CBOR [version, log time, [[command, ...], ...]]

The batch is stored exactly as a Kafka consumer receives it. The leader patches its base offset and leader epoch,
which the checksum does not cover (Kafka protocol guide, "Record Batch").

Log time is the leader's clock. The forward incarnation and request identify a publish that another node forwarded,
so that its retry is recognized.

A "merged" batch combines single records of several idempotent producers. A "stamp" holds the records' Redis stream
IDs.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from struct import Struct
from typing import Any

import cbor2
import msgspec

from node.delivery.attributes import RecordAttributes
from replication.machine.interface import NewerVersion
from replication.runtime.environment import Buffer

KIND_BATCH = 1
KIND_COMMANDS = 2

VERSION = 1
"""The version of batch entries without attributes. Replay only: that of command entries before level 6."""
VERSION_DISCARDS = 2
"""The version of command entries whose discarded messages the replicas count."""
VERSION_ATTRIBUTES = 2
"""The version of batch entries with attributes or a stamp."""
VERSION_PRODUCERS = 3
"""The version of merged batches. Higher versions come from newer nodes and cannot be applied."""

HAS_ATTRIBUTES = 0x01
"""Batch entry flag: record attributes (node/delivery/attributes.py) precede the batch."""

HAS_STAMP = 0x02
"""Batch entry flag, only in topics: stream IDs (node/records/redis/stream_ids.py) precede the batch."""

KEEPS_SENDERS = 0x04
"""Batch entry flag, which only entries from before level 7 lack: the tables that recognize retries may
exceed their usual size, instead of evicting a producer or forwarding node that may still retry.
"""

HAS_PRODUCERS = 0x08
"""Batch entry flag: each record has its own producer (node/routing/publish_merger.py)."""

KEEPS_PRODUCERS = 0x10
"""Batch entry flag: expire no producers, since a jump of the clock may make them look idle."""

DEDUPLICATES_ANYWHERE = 0x20
"""Batch entry flag from LEVEL_11 on: the attributes are a topic's, or mark another partition's duplicates."""

HAS_OUTCOMES = 0x40
"""Batch entry flag from LEVEL_11 on: the records are the results and errors of jobs, and are never delivered."""

LEASE_POSITIONS = 65_536
"""Maximum commands per entry. A lease id is the entry's index times this value, plus the command's position."""

_ENVELOPE = Struct(">BBqQQ")
ENVELOPE_BYTES = _ENVELOPE.size
_FLAGS_BYTE = 1
_LENGTH = Struct(">I")
PRODUCER = Struct(">qhi")
"""The producer id, epoch and sequence number of one record of a merged batch."""


class Envelope(msgspec.Struct):
    """The header that the leader writes before a batch in its log entry."""

    version: int
    flags: int
    log_time_ms: int
    forward_incarnation: int
    forward_request: int


def encode_batch(
    log_time_ms: int,
    forward_id: tuple[int, int],
    batch_parts: Sequence[Buffer],
    attributes: Sequence[RecordAttributes] = (),
    stamp: bytes = b"",
    flags: int = 0,
    producers: bytes = b"",
) -> bytes:
    """Build the payload of a batch entry. This is the only place where the publish path copies a batch."""
    version = VERSION
    sections = []
    if attributes:
        version = VERSION_ATTRIBUTES
        flags |= HAS_ATTRIBUTES
        encoded = cbor2.dumps([list(without_unset_fields(attrs)) for attrs in attributes])
        sections = [_LENGTH.pack(len(encoded)), encoded]
    if stamp:
        version = VERSION_ATTRIBUTES
        flags |= HAS_STAMP
        sections += [_LENGTH.pack(len(stamp)), stamp]
    if producers:
        version = VERSION_PRODUCERS
        flags |= HAS_PRODUCERS
        sections = [_LENGTH.pack(len(producers)), producers, *sections]
    return b"".join((_ENVELOPE.pack(version, flags, log_time_ms, *forward_id), *sections, *batch_parts))


def without_unset_fields(attrs: RecordAttributes) -> Sequence[Any]:
    """Omit the last fields if they are not set."""
    if attrs.job:
        return attrs
    if attrs.size_bytes:
        return attrs[:-1]  # without `job`
    if attrs.message_id:
        return attrs[:-2]  # without `size_bytes` too
    return attrs[:-3]


def read_envelope(payload: Buffer) -> Envelope:
    """Decode the envelope of a batch entry. Raises NewerVersion for an unknown version."""
    envelope = Envelope(*_ENVELOPE.unpack_from(payload))
    if envelope.version > VERSION_PRODUCERS:
        raise NewerVersion(
            f"batch entry has version {envelope.version}, but this node reads up to {VERSION_PRODUCERS}; "
            "upgrade this node"
        )
    return envelope


def batch_of(payload: Buffer) -> memoryview:
    """Return a zero-copy view of the batch in a batch entry."""
    view = memoryview(payload)
    flags = view[_FLAGS_BYTE]
    start = ENVELOPE_BYTES
    if flags & HAS_PRODUCERS:
        (length,) = _LENGTH.unpack_from(view, start)
        start += _LENGTH.size + length
    if flags & HAS_ATTRIBUTES:
        (length,) = _LENGTH.unpack_from(view, start)
        start += _LENGTH.size + length
    if flags & HAS_STAMP:
        (length,) = _LENGTH.unpack_from(view, start)
        start += _LENGTH.size + length
    return view[start:]


def read_producers(payload: Buffer) -> Iterator[tuple[int, int, int]]:
    """Return the (producer id, epoch, sequence number) of each record of an entry with HAS_PRODUCERS."""
    return PRODUCER.iter_unpack(_section(payload, ENVELOPE_BYTES))


def read_attributes(payload: Buffer) -> list[RecordAttributes]:
    """Decode a batch entry's record attributes, whose ranges are indexes within the batch."""
    if not payload[_FLAGS_BYTE] & HAS_ATTRIBUTES:
        return []
    return [RecordAttributes(*fields) for fields in cbor2.loads(_section_after(payload, HAS_PRODUCERS))]


def read_stamp(payload: Buffer) -> bytes:
    """Return a batch entry's encoded stream IDs, or nothing if they are implicit."""
    if not payload[_FLAGS_BYTE] & HAS_STAMP:
        return b""
    return bytes(_section_after(payload, HAS_PRODUCERS | HAS_ATTRIBUTES))


def _section_after(payload: Buffer, earlier_flags: int) -> memoryview:
    """Return the section that follows those which the entry has of `earlier_flags`."""
    position = ENVELOPE_BYTES
    for _ in range((payload[_FLAGS_BYTE] & earlier_flags).bit_count()):
        position += _LENGTH.size + len(_section(payload, position))
    return _section(payload, position)


def _section(payload: Buffer, position: int) -> memoryview:
    (length,) = _LENGTH.unpack_from(payload, position)
    start = position + _LENGTH.size
    return memoryview(payload)[start : start + length]


def encode_commands(log_time_ms: int, commands: Sequence[Sequence[Any]]) -> bytes:
    """Build the payload of a command entry."""
    return cbor2.dumps([VERSION_DISCARDS, log_time_ms, commands])


def counts_discards(payload: Buffer) -> bool:
    """Return whether a command entry adds to the replicated discard counters."""
    return payload[1] >= VERSION_DISCARDS  # CBOR: one byte for the array, then the version as one byte


def decode_commands(payload: Buffer) -> tuple[int, list[list[Any]]]:
    """Decode a command entry into (log time, commands). Raises NewerVersion for an unknown version."""
    version, log_time_ms, commands = cbor2.loads(bytes(payload))
    if version > VERSION_DISCARDS:
        raise NewerVersion(
            f"command entry has version {version}, but this node reads up to {VERSION_DISCARDS}; upgrade this node"
        )
    return log_time_ms, commands
