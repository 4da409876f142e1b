"""Encoding of record batches, record by record or from a list of values.

Record parts are collected in a list and joined once, to avoid copying values.
"""

from __future__ import annotations

from collections.abc import Sequence

from fastcrc import crc32

from plait.wire import Buffer
from plait.wire.batch.checks import BATCH_RECORDS_MAX, TIMESTAMP_MS_MAX
from plait.wire.batch.compression import compress
from plait.wire.batch.header import CODECS, COVERED, HEADER_BYTES, LENGTH_END, MAGIC, START
from plait.wire.batch.varint import SHORT, SHORT_VALUES, varint

CACHED_LENGTHS_MAX = 4096
"""Maximum value lengths whose encoded prefixes are cached."""
_NONE = varint(-1)

Headers = Sequence[tuple[str, Buffer | None]]
"""Record headers as (name, value) pairs."""


class BatchBuilder:
    """Collects records into one batch. The producer fields may be set at any time before `build`."""

    __slots__ = (
        "_parts",
        "_timestamp_ms",
        "_timestamp_prefix",
        "base_sequence",
        "base_timestamp_ms",
        "compression",
        "count",
        "leader_epoch",
        "max_timestamp_ms",
        "producer_epoch",
        "producer_id",
        "size_bytes",
    )

    def __init__(
        self,
        base_timestamp_ms: int | None = None,
        compression: str = "none",
        producer_id: int = -1,
        producer_epoch: int = -1,
        base_sequence: int = -1,
        leader_epoch: int = -1,
    ) -> None:
        """Timestamps are stored relative to `base_timestamp_ms`, which defaults to the first record's."""
        if compression not in CODECS:
            raise ValueError(f"compression is one of {', '.join(CODECS)}, not {compression!r}")
        self.base_timestamp_ms = base_timestamp_ms
        self.compression = compression
        self.producer_id = producer_id
        self.producer_epoch = producer_epoch
        self.base_sequence = base_sequence
        self.leader_epoch = leader_epoch
        self.max_timestamp_ms = -1
        self.count = 0
        self.size_bytes = HEADER_BYTES
        """The batch size so far, before compression."""
        self._parts: list[bytes] = []
        self._timestamp_ms: int | None = None
        self._timestamp_prefix = b"\0\0"

    def append(
        self,
        value: Buffer | None,
        key: Buffer | None = None,
        headers: Headers | bytes = (),
        timestamp_ms: int | None = None,
    ) -> None:
        """Add a record. Raises ValueError for an invalid or missing timestamp.

        `timestamp_ms` is Unix time, or -1 for none. It defaults to the previous record's timestamp or the base
        timestamp. `headers` may already be encoded by `packed_headers`.
        """
        if timestamp_ms != self._timestamp_ms or timestamp_ms is None:
            self._set_timestamp(timestamp_ms)
        delta = self.count
        self.count = delta + 1
        packed = headers if isinstance(headers, bytes) else packed_headers(headers) if headers else b"\0"
        if (value is None or type(value) is bytes) and key is None and delta < SHORT_VALUES:
            length = 0 if value is None else len(value)
            rest = length + len(packed)
            if rest < SHORT_VALUES - 32:
                timestamp_prefix = self._timestamp_prefix
                offset = SHORT[delta]
                prefix = _NONE if value is None else SHORT[length]
                size = len(timestamp_prefix) + len(offset) + len(prefix) + rest + 1
                head = SHORT[size]
                self._parts += (head, timestamp_prefix, offset, b"\1", prefix, value or b"", packed)
                self.size_bytes += len(head) + size
                return
        self._append_general(delta, value, key, packed)

    def append_encoded(self, fields: bytes, timestamp_ms: int) -> None:
        """Add a record whose key, value and headers are already encoded."""
        if timestamp_ms != self._timestamp_ms:
            self._set_timestamp(timestamp_ms)
        deltas = self._timestamp_prefix + varint(self.count)
        length = varint(len(deltas) + len(fields))
        self.count += 1
        self._parts += (length, deltas, fields)
        self.size_bytes += len(length) + len(deltas) + len(fields)

    def _append_general(self, delta: int, value: Buffer | None, key: Buffer | None, packed: bytes) -> None:
        parts = [self._timestamp_prefix, varint(delta), *_length_prefixed(key), *_length_prefixed(value), packed]
        size = sum(map(len, parts))
        head = varint(size)
        self._parts.append(head)
        self._parts += parts
        self.size_bytes += len(head) + size

    def _set_timestamp(self, timestamp_ms: int | None) -> None:
        if timestamp_ms is None:
            if self._timestamp_ms is not None:
                return
            timestamp_ms = self.base_timestamp_ms
        if timestamp_ms is None:
            raise ValueError("the batch has no timestamp yet: give its first record one")
        check_timestamp(timestamp_ms)
        if self.base_timestamp_ms is None:
            self.base_timestamp_ms = timestamp_ms
        self._timestamp_ms = timestamp_ms
        self._timestamp_prefix = b"\0" + varint(timestamp_ms - self.base_timestamp_ms)
        self.max_timestamp_ms = max(self.max_timestamp_ms, timestamp_ms)

    def build(self, base_offset: int = 0) -> bytes:
        """Encode the batch, leaving the builder usable. Raises ValueError for no records or too many."""
        _check_count(self.count)
        assert self.base_timestamp_ms is not None, "the first record sets the base timestamp"
        offset_and_epoch = (base_offset, self.leader_epoch)
        timestamps_ms = (self.base_timestamp_ms, self.max_timestamp_ms)
        producer = (self.producer_id, self.producer_epoch, self.base_sequence)
        return _seal(
            b"".join(self._parts), self.compression, offset_and_epoch, timestamps_ms, producer, self.count
        )


def check_timestamp(timestamp_ms: int) -> None:
    """Raise ValueError if a record timestamp is out of range."""
    if not -1 <= timestamp_ms <= TIMESTAMP_MS_MAX:
        raise ValueError(f"a timestamp is from -1 to {TIMESTAMP_MS_MAX}, not {timestamp_ms}")


def packed_headers(headers: Headers) -> bytes:
    """Encode headers in the record format, starting with their count."""
    parts = [varint(len(headers))]
    for name, content in headers:
        parts += _length_prefixed(name.encode())
        parts += _length_prefixed(content)
    return b"".join(parts)


def _check_count(count: int) -> None:
    if not 0 < count <= BATCH_RECORDS_MAX:
        raise ValueError(f"a batch holds 1 to {BATCH_RECORDS_MAX} records, not {count}")


def _length_prefixed(content: Buffer | None) -> tuple[bytes, ...]:
    if content is None:
        return (_NONE,)
    if type(content) is not bytes:
        content = bytes(content)  # the caller may change it after append
    return varint(len(content)), content


def encode_batch(
    values: Sequence[bytes],
    timestamp_ms: int,
    *,
    compression: str = "none",
    producer_id: int = -1,
    producer_epoch: int = -1,
    base_sequence: int = -1,
    leader_epoch: int = -1,
    base_offset: int = 0,
) -> bytes:
    """Encode values that share a timestamp and have no keys or headers. Three times as fast as BatchBuilder.

    Raises ValueError for no values or too many.
    """
    _check_count(len(values))
    offset_and_epoch = (base_offset, leader_epoch)
    producer = (producer_id, producer_epoch, base_sequence)
    records = b"".join(_value_parts(values))
    return _seal(records, compression, offset_and_epoch, (timestamp_ms, timestamp_ms), producer, len(values))


def _value_parts(values: Sequence[bytes]) -> list[bytes]:
    """Return the byte strings that concatenate to one record per value.

    Each of the four columns is filled by slice assignment, so no bytecode runs per record:

        0, length, attributes, timestamp delta | offset delta | null key, value length | value

    The leading 0 is the previous record's header count.
    """
    if len(values) == 1:  # a single publish
        length = len(values[0])
        return [_DELTA_RANGES[0][2][length][1:], SHORT[0], _PREFIXES[length], values[0], b"\0"]
    parts: list[bytes] = []
    for first, last, heads in _DELTA_RANGES:
        chunk = values[first:last]
        if not chunk:
            break
        lengths = list(map(len, chunk))
        columns = [b""] * (4 * len(chunk))
        columns[0::4] = map(heads.__getitem__, lengths)
        columns[1::4] = SHORT[first:last][: len(chunk)] or map(varint, range(first, first + len(chunk)))
        columns[2::4] = map(_PREFIXES.__getitem__, lengths)
        columns[3::4] = chunk
        parts += columns
    parts[0] = parts[0][1:]
    parts.append(b"\0")
    return parts


class _Heads(dict[int, bytes]):
    """Maps a value's length to the encoded bytes before its record's offset delta, which has `delta_bytes`."""

    def __init__(self, delta_bytes: int) -> None:
        self._delta_bytes = delta_bytes

    def __missing__(self, length: int) -> bytes:
        if len(self) >= CACHED_LENGTHS_MAX:
            self.clear()
        size = 2 + self._delta_bytes + 1 + len(varint(length)) + length + 1
        self[length] = head = b"\0" + varint(size) + b"\0\0"
        return head


class _Prefixes(dict[int, bytes]):
    """Cache of the encoded null key and value length, by value length."""

    def __missing__(self, length: int) -> bytes:
        if len(self) >= CACHED_LENGTHS_MAX:
            self.clear()
        self[length] = prefix = b"\1" + varint(length)
        return prefix


_DELTA_RANGES = (
    (0, 64, _Heads(1)),
    (64, SHORT_VALUES, _Heads(2)),
    (SHORT_VALUES, BATCH_RECORDS_MAX, _Heads(3)),
)
"""Half-open ranges of the offset deltas that encode to one, two and three bytes."""
_PREFIXES = _Prefixes()


def _seal(
    records: bytes,
    compression: str,
    offset_and_epoch: tuple[int, int],
    timestamps_ms: tuple[int, int],
    producer: tuple[int, int, int],
    count: int,
) -> bytes:
    """Compress encoded records and prepend the batch header."""
    body = compress(compression, records)
    covered = COVERED.pack(CODECS.index(compression), count - 1, *timestamps_ms, *producer, count)
    crc = crc32.iscsi(body, crc32.iscsi(covered))
    start = START.pack(offset_and_epoch[0], HEADER_BYTES - LENGTH_END + len(body), offset_and_epoch[1], MAGIC, crc)
    return b"".join((start, covered, body))
