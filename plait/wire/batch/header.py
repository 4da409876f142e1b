"""The 61-byte record batch header (Kafka protocol guide, "Record Batch", magic 2, KIP-98).

    0             8        12             16      17    21
    | base offset | length | leader epoch | magic | CRC | attributes, other fields, records ...

The CRC-32C covers everything from byte 21, so a leader can set the base offset and leader epoch without
recomputing it.
"""

from __future__ import annotations

from dataclasses import astuple, dataclass
from struct import Struct

from fastcrc import crc32

from plait.wire import Buffer
from plait.wire.errors import BatchInvalid

HEADER_BYTES = 61
"""Size of the header; the records follow."""
LENGTH_END = 12
"""Position of the first byte counted by the length field."""
CRC_START = 21
"""Position of the first byte covered by the CRC."""
MAGIC = 2
"""The only supported batch format."""
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
"""Codec names, indexed by their number in the attributes field."""

HEADER = Struct(">qiibIhiqqqhii")
START = Struct(">qiibI")
"""The fields that the CRC does not cover."""
COVERED = Struct(">hiqqqhii")
"""The header fields that the CRC covers."""
_BASE_OFFSET = Struct(">q")
_EPOCH = Struct(">i")
_PREFIX = Struct(">qii")

TIMESTAMP_APPEND = 0x08
"""Attribute flag: the broker set `max_timestamp_ms`, which applies to every record (LogAppendTime)."""
TRANSACTIONAL = 0x10
"""Attribute: the batch belongs to a transaction."""
CONTROL = 0x20
"""Attribute: the batch is a transaction marker, not messages."""

_NOT_STORED = "the batch was not stored"


@dataclass(slots=True)
class BatchHeader:
    """The fields of a batch header, in wire order."""

    base_offset: int
    length: int
    """Number of bytes after this field."""
    leader_epoch: int
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    base_timestamp_ms: int
    max_timestamp_ms: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    count: int
    lacks_options: bool = False
    """Not on the wire. A broker sets it once its check of the records has found no delivery option."""

    def on_wire(self) -> tuple[int, ...]:
        """Return the fields in the order of HEADER."""
        return astuple(self)[:-1]

    @property
    def size_bytes(self) -> int:
        """Size of the batch including its header."""
        return LENGTH_END + self.length

    @property
    def last_offset(self) -> int:
        return self.base_offset + self.last_offset_delta

    @property
    def compression(self) -> str:
        """The codec name. Raises BatchInvalid for an unknown codec."""
        number = self.attributes & 0x07
        if number >= len(CODECS):
            raise BatchInvalid(f"compression {number} is unknown; {_NOT_STORED}: use one of {', '.join(CODECS)}")
        return CODECS[number]

    @property
    def is_transactional(self) -> bool:
        return bool(self.attributes & TRANSACTIONAL)

    @property
    def is_control(self) -> bool:
        """Whether the batch is a transaction marker."""
        return bool(self.attributes & CONTROL)

    @property
    def timestamp_type(self) -> str:
        """The source of the timestamps: "create" for the producer, "append" for the broker."""
        return "append" if self.attributes & TIMESTAMP_APPEND else "create"


def read_header(buffer: Buffer, at: int = 0) -> BatchHeader:
    """Parse a batch header, validating only its magic number. Raises BatchInvalid."""
    if len(buffer) - at < HEADER_BYTES:
        raise BatchInvalid(f"a batch has at least {HEADER_BYTES} bytes, this one {len(buffer) - at}")
    header = BatchHeader(*HEADER.unpack_from(buffer, at))
    if header.magic != MAGIC:
        raise BatchInvalid(
            f"record format {header.magic} is not supported, only {MAGIC} (Kafka 0.11 and later); {_NOT_STORED}"
        )
    return header


def checksum(buffer: Buffer) -> int:
    """Compute a batch's CRC-32C."""
    return int(crc32.iscsi(memoryview(buffer)[CRC_START:]))


def split(buffer: Buffer) -> list[memoryview]:
    """Split concatenated batches into views, using their length fields. Raises BatchInvalid."""
    view = memoryview(buffer)
    batches = []
    at = 0
    while at < len(view):
        end = at + read_header(view, at).size_bytes
        if not at + HEADER_BYTES <= end <= len(view):
            raise BatchInvalid(
                f"the batch at byte {at} declares {end - at} bytes, but {len(view) - at} are available"
            )
        batches.append(view[at:end])
        at = end
    return batches


def assign(buffer: bytearray | memoryview, base_offset: int, leader_epoch: int) -> None:
    """Set a batch's base offset and leader epoch in place. The CRC stays valid."""
    _BASE_OFFSET.pack_into(buffer, 0, base_offset)
    _EPOCH.pack_into(buffer, LENGTH_END, leader_epoch)


def assigned(buffer: Buffer, base_offset: int, leader_epoch: int) -> list[Buffer]:
    """Return a batch with a new base offset and leader epoch as a list of buffers, without copying the body."""
    view = memoryview(buffer)
    (length,) = _EPOCH.unpack_from(view, 8)
    return [_PREFIX.pack(base_offset, length, leader_epoch), view[_PREFIX.size :]]


def transactional(batch: Buffer) -> bytearray:
    """Return a copy of a batch with the transactional flag set and the CRC recomputed."""
    marked = bytearray(batch)
    marked[CRC_START + 1] |= TRANSACTIONAL
    START.pack_into(marked, 0, *START.unpack_from(marked)[:4], checksum(marked))
    return marked


def with_max_timestamp(batch: Buffer, timestamp_ms: int, *, append_time: bool = False) -> bytearray:
    """Return a copy of a batch with a new `max_timestamp_ms` and CRC. `append_time` applies it to every record."""
    stamped = bytearray(batch)
    attributes, last_delta, base_ms, _, *rest = COVERED.unpack_from(stamped, CRC_START)
    attributes |= TIMESTAMP_APPEND if append_time else 0
    COVERED.pack_into(stamped, CRC_START, attributes, last_delta, base_ms, timestamp_ms, *rest)
    START.pack_into(stamped, 0, *START.unpack_from(stamped)[:4], checksum(stamped))
    return stamped
