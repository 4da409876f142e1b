"""Decoding and slicing the records in a batch.

A record consists of length, attributes, timestamp delta, offset delta, key, value and headers. Numbers are
varints, and a null key or value has length -1 (Kafka protocol guide, "Record"). A *run* is a slice of consecutive
encoded records, which a queue delivers without decoding. A batch that is too large to decompress at once is read
in *sections* of whole records.

Keys and values are copied to `bytes`. Copying 100 bytes takes 58 ns, against 79 ns for a memoryview, which is also
slower to use. Copying 1 MiB takes 23 us, which is small compared with the socket transfer.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import repeat

from plait.wire import Buffer
from plait.wire.batch.compression import decompress, decompress_chunks
from plait.wire.batch.header import HEADER_BYTES, BatchHeader, checksum, read_header, split
from plait.wire.batch.varint import VARINT_BYTES_MAX, read_unsigned, read_varint
from plait.wire.errors import BatchInvalid

DECOMPRESSED_BYTES_MAX = 1 << 30
"""Maximum decompressed size of a batch, which bounds the time to read it."""
SECTION_BYTES = 16 << 20
"""The decompressed size above which a batch is read in sections."""
ENCODED_RECORD_BYTES_MAX = 65 << 20
"""Maximum size of a record in a compressed batch. Exceeds what a broker accepts with any settings."""

Section = tuple[Buffer, BatchHeader]
"""Some consecutive decompressed records, and the batch's header with their count."""


class Record:
    """One message as stored."""

    __slots__ = ("_headers", "key", "offset", "timestamp_ms", "value")

    def __init__(
        self, offset: int, timestamp_ms: int, key: bytes | None, value: bytes | None, headers: bytes = b"\0"
    ) -> None:
        self.offset = offset
        self.timestamp_ms = timestamp_ms
        self.key = key
        self.value = value
        self._headers = headers  # encoded, starting with the count

    @property
    def headers(self) -> Sequence[tuple[str, bytes | None]]:
        """The (name, value) header pairs, decoded on access. Raises BatchInvalid."""
        return () if self._headers == b"\0" else read_headers(self._headers)

    @property
    def packed_headers(self) -> bytes:
        """The encoded headers, in the form that the constructor accepts."""
        return self._headers

    def __repr__(self) -> str:
        return f"Record({self.offset}, {self.timestamp_ms}, {self.key!r}, {self.value!r}, {self._headers!r})"

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Record):
            return NotImplemented
        return self._fields() == other._fields()

    def __reduce__(self) -> tuple[object, ...]:
        return Record, self._fields()  # by default, a compiled class cannot be pickled or copied

    def _fields(self) -> tuple[object, ...]:
        return self.offset, self.timestamp_ms, self.key, self.value, self._headers

    __hash__ = None  # type: ignore[assignment]  # unhashable


@dataclass(slots=True)
class RecordRun:
    """Consecutive records of one batch, still encoded."""

    base_offset: int
    """Base offset of the batch that these records were sliced from. They start `first_delta` after it."""
    base_timestamp_ms: int
    """The base of the timestamp deltas. With `append_time`, the timestamp of every record."""
    append_time: bool
    """Whether the broker assigned the timestamp."""
    first_delta: int
    count: int
    body: Buffer

    @property
    def first_offset(self) -> int:
        return self.base_offset + self.first_delta

    @property
    def last_offset(self) -> int:
        return self.base_offset + self.first_delta + self.count - 1


def iterate(
    buffer: Buffer, max_bytes: int = DECOMPRESSED_BYTES_MAX, *, verify: bool = True, since_ms: int | None = None
) -> Iterator[Record]:
    """Yield the records of concatenated batches, skipping control batches.

    `max_bytes` limits each batch's decompressed size, and `verify` checks the CRCs. Records with a timestamp
    before `since_ms` are skipped. Raises BatchInvalid.
    """
    for batch in split(buffer):
        header = read_header(batch)
        if verify and checksum(batch) != header.crc:
            raise BatchInvalid(f"the batch at offset {header.base_offset} is damaged: its CRC-32C is wrong")
        if not header.is_control:
            for body, section in sections(batch, header, max_bytes):
                yield from records_of(body, section, since_ms)


def sections(batch: Buffer, header: BatchHeader, max_bytes: int = DECOMPRESSED_BYTES_MAX) -> Iterator[Section]:
    """Decompress a batch in parts of about SECTION_BYTES. Each has a header with its own record count.

    Most batches have one section, which has `header` itself. Raises BatchInvalid, also beyond `max_bytes`.
    """
    if header.compression == "none":
        yield decompress_body(batch, header), header
        return
    chunks: list[bytes] = []
    size, wanted, left = 0, SECTION_BYTES, header.count
    for chunk in decompress_chunks(
        header.compression, memoryview(batch)[HEADER_BYTES : header.size_bytes], max_bytes
    ):
        if size > wanted:
            data = b"".join(chunks)
            chunks.clear()
            count, end, next_end = _whole_records(data, left)
            chunks.append(data[end:])
            size, wanted, left, data = size - end, max(SECTION_BYTES, next_end - end), left - count, data[:end]
            if count:
                yield data, replace(header, count=count)
        chunks.append(chunk)
        size += len(chunk)
    data = b"".join(chunks)
    chunks.clear()
    yield data, header if left == header.count else replace(header, count=left)


def _whole_records(data: bytes, count_max: int) -> tuple[int, int, int]:
    """Count the records that are followed by more bytes. Return that, their end, and the end of the next one."""
    at = 0
    for count in range(count_max):
        if at + VARINT_BYTES_MAX > len(data):
            return count, at, at
        length, start = read_varint(data, at)
        if not 0 < length <= ENCODED_RECORD_BYTES_MAX:
            raise _damaged(at, f"a record has {length} bytes, and the limit is {ENCODED_RECORD_BYTES_MAX}")
        if start + length >= len(data):
            return count, at, start + length
        at = start + length
    raise _damaged(at, "bytes follow the last record")


def batch_records(batch: Buffer, header: BatchHeader, max_bytes: int = DECOMPRESSED_BYTES_MAX) -> Iterator[Record]:
    """Like `checked_records`, for a batch as it is stored."""
    for body, section in sections(batch, header, max_bytes):
        yield from checked_records(body, section)


def records_of(body: Buffer, header: BatchHeader, since_ms: int | None = None) -> Iterator[Record]:
    """Iterate over the records of a decompressed batch. Raises BatchInvalid."""
    append_time = header.timestamp_type == "append"
    base_ms = header.max_timestamp_ms if append_time else header.base_timestamp_ms
    return _walk(as_bytes(body), header.base_offset, base_ms, append_time, repeat(None, header.count), since_ms)


def checked_records(body: Buffer, header: BatchHeader) -> Iterator[Record]:
    """Yield the records of a decompressed batch, checking their offsets.

    Older brokers stored compressed batches unchecked. Raises BatchInvalid for an offset that is out of order or
    outside the batch.
    """
    previous = header.base_offset - 1
    for record in records_of(body, header):
        if not previous < record.offset <= header.last_offset:
            raise BatchInvalid(f"a record of the batch at offset {header.base_offset} says offset {record.offset}")
        previous = record.offset
        yield record


def iterate_run(run: RecordRun) -> Iterator[Record]:
    """Decode a slice of consecutive records from one batch. Raises BatchInvalid.

    Offsets are derived from position, because older brokers stored offset deltas unchecked.
    """
    deltas = range(run.first_delta, run.first_delta + run.count)
    return _walk(bytes(run.body), run.base_offset, run.base_timestamp_ms, run.append_time, deltas)


def _walk(
    data: bytes,
    base_offset: int,
    base_ms: int,
    append_time: bool,
    deltas: Iterable[int | None],
    since_ms: int | None = None,
) -> Iterator[Record]:
    """Decode one record per item of `deltas`, which overrides the record's offset delta unless it is None.

    Short varints are decoded inline, because a function call for each would triple the cost.
    """
    at = 0
    size = len(data)
    try:
        for index in deltas:
            low = data[at]
            if low < 0x80:
                at += 1
                end = at + ((low >> 1) ^ -(low & 1))
            elif (high := data[at + 1]) < 0x80:
                at += 2
                end = at + (((low & 0x7F | high << 7) >> 1) ^ -(low & 1))
            else:
                length, at = read_varint(data, at)
                end = at + length
            low = data[at + 1]  # skip the unused attributes byte
            if low < 0x80:
                at += 2
                timestamp_delta_ms = (low >> 1) ^ -(low & 1)
            else:
                timestamp_delta_ms, at = read_varint(data, at + 1)
            timestamp_ms = base_ms if append_time else base_ms + timestamp_delta_ms
            if since_ms is not None and timestamp_ms < since_ms and at < end <= size:
                at = end
                continue
            low = data[at]
            if low < 0x80:
                at += 1
                delta = (low >> 1) ^ -(low & 1)
            elif (high := data[at + 1]) < 0x80:
                at += 2
                delta = ((low & 0x7F | high << 7) >> 1) ^ -(low & 1)
            else:
                delta, at = read_varint(data, at)
            key: bytes | None = None
            if data[at] == 1:
                at += 1
            else:
                key, at = _read_bytes(data, at)
            low = data[at]
            if low < 0x80 or low & 1:
                value, at = _read_bytes(data, at)
            elif (high := data[at + 1]) < 0x80:
                start = at + 2
                at = start + ((low & 0x7F | high << 7) >> 1)
                value = data[start:at]
            else:
                value, at = _read_bytes(data, at)
            if not at < end <= size or delta < 0:
                raise _damaged(at, "a record's parts do not fit its length, or its offset the batch")
            if index is not None:
                delta = index
            yield Record(base_offset + delta, timestamp_ms, key, value, data[at:end])
            at = end
    except IndexError:
        raise _damaged(size, "it ends inside a record") from None
    if at != size:
        raise _damaged(at, "bytes follow the last record")


def header_runs(body: Buffer, count: int) -> list[tuple[int, bytes]]:
    """Return (first index, encoded headers) for each run of records that have identical headers.

    `body` is decompressed, and `count` is the batch's declared record count. Twice as fast as `records_of`,
    because no Record is created. Raises BatchInvalid.
    """
    data = as_bytes(body)
    size = len(data)
    at = 0
    runs: list[tuple[int, bytes]] = []
    previous = b""
    try:
        for index in range(count):
            low = data[at]
            if low < 0x80:
                at += 1
                end = at + ((low >> 1) ^ -(low & 1))
            elif (high := data[at + 1]) < 0x80:
                at += 2
                end = at + (((low & 0x7F | high << 7) >> 1) ^ -(low & 1))
            else:
                length, at = read_varint(data, at)
                end = at + length
            at += 1  # attributes
            while data[at] > 0x7F:  # timestamp delta
                at += 1
            at += 1
            if data[at] & 1:
                raise _damaged(at, "a record's offset is before its batch")
            while data[at] > 0x7F:  # offset delta
                at += 1
            at += 1
            if data[at] == 1:  # no key
                at += 1
            else:
                _, at = _read_bytes(data, at)
            low = data[at]
            if low < 0x80 or low & 1:
                _, at = _read_bytes(data, at)
            elif (high := data[at + 1]) < 0x80:
                at += 2 + ((low & 0x7F | high << 7) >> 1)
            else:
                _, at = _read_bytes(data, at)
            if not at < end <= size:
                raise _damaged(at, "a record's parts do not fit its length")
            headers = data[at:end]
            if headers != previous:
                runs.append((index, headers))
                previous = headers
            at = end
    except IndexError:
        raise _damaged(size, "it ends inside a record") from None
    if at != size:
        raise _damaged(at, "bytes follow the last record")
    return runs


def _damaged(at: int, reason: str) -> BatchInvalid:
    return BatchInvalid(f"the batch is damaged at byte {at} of its records: {reason}")


def read_headers(data: bytes) -> tuple[tuple[str, bytes | None], ...]:
    """Decode a record's headers. Raises BatchInvalid."""
    count, at = read_varint(data, 0)
    if not 0 <= count <= len(data):
        raise _damaged(0, f"{count} headers")
    headers: list[tuple[str, bytes | None]] = []
    for _ in range(count):
        name, at = _read_bytes(data, at)
        value, at = _read_bytes(data, at)
        if name is None:
            raise _damaged(at, "a header without a name")
        try:
            headers.append((name.decode(), value))
        except UnicodeDecodeError:
            raise _damaged(at, "a header's name is not UTF-8") from None
    if at != len(data):
        raise _damaged(at, "bytes follow the last header")
    return tuple(headers)


def _read_bytes(data: bytes, at: int) -> tuple[bytes | None, int]:
    length, at = read_varint(data, at)
    if length == -1:
        return None, at
    if length < 0 or at + length > len(data):
        raise _damaged(at, "a field length is out of bounds")
    return data[at : at + length], at + length


def decompress_body(buffer: Buffer, header: BatchHeader, max_bytes: int = DECOMPRESSED_BYTES_MAX) -> memoryview:
    """Return a batch's encoded records, decompressing up to `max_bytes` if needed. Raises BatchInvalid.

    Use `sections` for a compressed batch of unknown size.
    """
    body = memoryview(buffer)[HEADER_BYTES : header.size_bytes]
    if header.compression == "none":
        return body
    return memoryview(decompress(header.compression, body, max_bytes))


def as_bytes(body: Buffer) -> bytes:
    """Convert a buffer to bytes, without copying if it is a view of an entire bytes object."""
    if isinstance(body, memoryview) and isinstance(body.obj, bytes) and len(body.obj) == body.nbytes:
        return body.obj
    return bytes(body)


def positions(body: Buffer) -> list[int]:
    """Return the start position of each record in a decompressed batch, followed by the end position.

    Reads only the length fields. Raises BatchInvalid.
    """
    data = as_bytes(body)
    size = len(data)
    at = 0
    starts: list[int] = []
    append = starts.append
    try:
        while at < size:
            append(at)
            first = data[at]
            if first < 0x80:
                at += 1
            else:
                second = data[at + 1]
                if second < 0x80:
                    first += (second << 7) - 0x80
                    at += 2
                else:
                    first, at = read_unsigned(data, at)
            if first & 1:
                raise _damaged(at, "a record has a negative length")
            at += first >> 1
    except IndexError:
        raise _damaged(size, "it ends inside a record") from None
    if at != size:
        raise _damaged(size, "it ends inside a record")
    append(at)
    return starts


def run_of(header: BatchHeader, body: Buffer, starts: Sequence[int], first: int, last: int) -> RecordRun:
    """Slice the records at indexes `first` to `last`, inclusive. `starts` is the result of `positions(body)`."""
    append_time = header.timestamp_type == "append"
    base_ms = header.max_timestamp_ms if append_time else header.base_timestamp_ms
    chunk = memoryview(body)[starts[first] : starts[last + 1]]
    return RecordRun(header.base_offset, base_ms, append_time, first, last - first + 1, chunk)
