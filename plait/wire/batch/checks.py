"""Validation of published batches: header and checksum (`validate`), then each record (`check_records`)."""

from __future__ import annotations

from dataclasses import dataclass
from types import FunctionType
from typing import Protocol

from plait.wire import Buffer
from plait.wire.batch.header import HEADER_BYTES, BatchHeader, checksum, read_header
from plait.wire.batch.records import as_bytes, read_headers
from plait.wire.batch.varint import read_varint
from plait.wire.errors import BatchInvalid, RecordTooLarge

RECORD_BYTES_MIN = 7
"""The shortest record: its length and six fields of one byte each."""
BATCH_RECORDS_MAX = 1 << 20
"""Maximum records per batch."""
RECORD_HEADERS_MAX = 16_384
"""Maximum headers per published record, which bounds the time to decode one on the event loop."""
BATCH_HEADERS_MAX = 1 << 20
"""Maximum headers per published batch, or per section of a large one."""
HEADER_OVERHEAD_BYTES = 4
"""What each header adds to the size of its record, in addition to its name and value."""

MAX_BATCH_BYTES = 8 << 20
"""Default batch size limit."""
MAX_RECORD_BYTES = 1 << 20
"""Default record size limit, covering key, value and headers."""

TIMESTAMP_MS_MAX = (1 << 63) - 2
"""The highest timestamp whose delta from -1 (no timestamp) fits in a signed 64-bit integer."""

NO_KEY = "has no key, and the topic is compacted by key"
"""Identifies the broker's error for a keyless record, which has no code of its own."""

IS_COMPILED = not isinstance(read_varint, FunctionType)

_NOT_STORED = "the batch was not stored"


class Limits(Protocol):
    """Size limits for a publish."""

    @property
    def max_record_bytes(self) -> int:
        """Maximum combined size of a record's key, value and headers."""

    @property
    def max_batch_bytes(self) -> int:
        """Maximum size of a batch as sent."""


@dataclass(frozen=True, slots=True)
class BatchLimits:
    max_record_bytes: int = MAX_RECORD_BYTES
    max_batch_bytes: int = MAX_BATCH_BYTES


def validate(buffer: Buffer, limits: Limits) -> BatchHeader:
    """Check that the buffer is exactly one intact batch, without decompressing it, and return its header.

    `check_records` validates the records. Raises BatchInvalid or RecordTooLarge.
    """
    header = read_header(buffer)
    if header.size_bytes != len(buffer):
        raise BatchInvalid(f"the batch says {header.size_bytes} bytes but has {len(buffer)}; {_NOT_STORED}")
    if len(buffer) > limits.max_batch_bytes:
        raise too_large("batch", len(buffer), limits.max_batch_bytes)
    if checksum(buffer) != header.crc:
        raise BatchInvalid(f"the batch is damaged: its CRC-32C is wrong; {_NOT_STORED}: send it again")
    _check_counts(header)
    return header


def _check_counts(header: BatchHeader) -> None:
    if not 0 < header.count <= BATCH_RECORDS_MAX:
        raise BatchInvalid(
            f"a batch holds 1 to {BATCH_RECORDS_MAX} records, this one {header.count}; {_NOT_STORED}"
        )
    if header.last_offset_delta != header.count - 1:
        raise BatchInvalid(
            f"the batch says {header.count} records but a last delta of {header.last_offset_delta}; {_NOT_STORED}"
        )
    body_bytes = header.size_bytes - HEADER_BYTES
    if header.compression == "none" and body_bytes < header.count * RECORD_BYTES_MIN:
        raise BatchInvalid(f"{header.count} records do not fit into {body_bytes} bytes; {_NOT_STORED}")
    idempotent = header.producer_id >= 0 and not header.is_control
    if idempotent and (header.producer_epoch < 0 or header.base_sequence < 0):
        raise BatchInvalid(f"the batch has a producer id but no epoch or sequence; {_NOT_STORED}")


def too_large(what: str, size_bytes: int, limit_bytes: int) -> RecordTooLarge:
    return RecordTooLarge(
        f"the {what} has {size_bytes} bytes, the limit is {limit_bytes}; it was not stored: "
        f"send smaller ones or raise the limit",
        limit_bytes=limit_bytes,
        size_bytes=size_bytes,
    )


def check_header_count(count: int) -> None:
    """Raise BatchInvalid if a record has too many headers to be published."""
    if count > RECORD_HEADERS_MAX:
        raise BatchInvalid(
            f"the record has {count} headers, the limit is {RECORD_HEADERS_MAX}; it was not stored: "
            "move the data into its value"
        )


def check_records(
    body: Buffer,
    header: BatchHeader,
    max_record_bytes: int = MAX_RECORD_BYTES,
    max_headers: int = BATCH_HEADERS_MAX,
    first: int = 0,
    distinct_headers: list[bytes] | None = None,
) -> int:
    """Check that every record of a decompressed batch can be decoded and is within the limits.

    For a section, `first` is the index of its first record. Returns the highest timestamp. `max_headers` is for
    all records together. `distinct_headers` gets each different set of packed headers. Raises BatchInvalid or
    RecordTooLarge.

    This runs for every published record, so it skips keys and values and creates no objects.
    """
    data = as_bytes(body)
    size = len(data)
    append_time = header.timestamp_type == "append"
    base_ms = header.max_timestamp_ms if append_time else header.base_timestamp_ms
    measured: dict[bytes, tuple[int, int]] = {}  # most records repeat the headers of another one
    at = headers = 0
    highest_ms = -1
    for index in range(first, first + header.count):
        length, at = read_varint(data, at)
        end = at + length
        delta_ms, at = read_varint(data, at + 1)  # skips the unused attributes byte
        delta, at = read_varint(data, at)
        key_bytes, at = read_varint(data, at)
        size_bytes = max(key_bytes, 0)
        value_bytes, at = read_varint(data, at + size_bytes)
        if value_bytes > 0:
            at += value_bytes
            size_bytes += value_bytes
        if key_bytes < -1 or value_bytes < -1 or not at < end <= size:
            raise BatchInvalid(f"the batch is damaged: the parts of record {index} do not fit its length")
        if delta != index:
            raise BatchInvalid(f"record {index} says offset delta {delta}; {_NOT_STORED}")
        timestamp_ms = base_ms if append_time else base_ms + delta_ms
        if timestamp_ms != highest_ms:
            if not -1 <= timestamp_ms <= TIMESTAMP_MS_MAX:
                raise BatchInvalid(f"record {index} has the timestamp {timestamp_ms}; {_NOT_STORED}")
            highest_ms = max(highest_ms, timestamp_ms)
        if at + 1 != end or data[at]:
            packed = data[at:end]
            count, header_bytes = measured.get(packed) or measured.setdefault(packed, _measure_headers(packed))
            size_bytes += header_bytes
            headers += count
            if headers > max_headers:
                raise BatchInvalid(f"the batch has over {max_headers} headers; {_NOT_STORED}: send smaller ones")
        if size_bytes > max_record_bytes:
            raise too_large("record", size_bytes, max_record_bytes)
        at = end
    if at != size:
        raise BatchInvalid(f"the batch is damaged at byte {at} of its records: bytes follow the last record")
    if distinct_headers is not None:
        distinct_headers.extend(measured)
    return highest_ms


def _measure_headers(packed: bytes) -> tuple[int, int]:
    """Return the headers' (count, size in bytes). The count is checked first to bound the decoding time."""
    count, _ = read_varint(packed, 0)
    check_header_count(count)
    size_bytes = sum(len(name.encode()) + len(value or b"") for name, value in read_headers(packed))
    return count, size_bytes + count * HEADER_OVERHEAD_BYTES
