"""Removes records from a batch while preserving the offsets, timestamps and bytes of the others.

As with Kafka's log cleaner, the base offset and last offset delta are kept, so the batch covers the same offset
range with a lower record count.

A batch that is large when decompressed is read in several "sections", so that it is never all in memory at once.

`retain_records` removes a record only if its offset is in none of the ranges to keep. It never changes a control
batch.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import chain, groupby, pairwise
from operator import attrgetter

from fastcrc import crc32

from plait.wire import Buffer
from plait.wire.batch.compression import compress, compress_chunks
from plait.wire.batch.header import (
    COVERED,
    HEADER_BYTES,
    LENGTH_END,
    MAGIC,
    START,
    TIMESTAMP_APPEND,
    BatchHeader,
    read_header,
)
from plait.wire.batch.records import (
    DECOMPRESSED_BYTES_MAX,
    ENCODED_RECORD_BYTES_MAX,
    RecordRun,
    as_bytes,
    positions,
    sections,
)
from plait.wire.batch.varint import read_varint, varint
from plait.wire.errors import BatchInvalid


def has_gaps(header: BatchHeader) -> bool:
    """Return whether records were removed from the batch."""
    return header.count != header.last_offset_delta + 1


def offset_deltas(body: Buffer, header: BatchHeader, starts: Sequence[int]) -> Sequence[int]:
    """Return each record's offset delta in a decompressed batch.

    `starts` has the byte position of each record in `body`, and then the end of the last.

    Raises BatchInvalid, including for a wrong record count: older brokers stored compressed batches unchecked.
    """
    if len(starts) - 1 != header.count:
        raise BatchInvalid(f"the batch says that it has {header.count} records, and has {len(starts) - 1}")
    if not has_gaps(header):
        return range(header.count)
    data = as_bytes(body)
    deltas = []
    for start in starts[:-1]:
        _, at = read_varint(data, start)  # skip the length
        _, at = read_varint(data, at + 1)  # skip the attributes byte and the timestamp delta
        delta, _ = read_varint(data, at)
        deltas.append(delta)
    return deltas


def retain_records(
    buffer: Buffer, kept: Sequence[tuple[int, int]], max_bytes: int = DECOMPRESSED_BYTES_MAX
) -> bytes | None:
    """Rewrite a batch with only the records in `kept`, or return None if no record would be removed.

    `kept` holds sorted, disjoint, inclusive offset ranges. The result may have no records. `max_bytes` limits
    decompression. Raises BatchInvalid, also if recompression exceeds ENCODED_RECORD_BYTES_MAX.
    """
    header = read_header(buffer)
    if header.is_control:
        return None
    count = 0

    def retained(parts: Iterator[tuple[Buffer, BatchHeader]]) -> Iterator[bytes]:
        """Yield each section's kept records, and add their number to `count`."""
        nonlocal count
        for body, section_header in parts:
            kept_count, data = _retain(body, section_header, kept)
            count += kept_count
            yield data

    parts = sections(buffer, header, max_bytes)
    body, section_header = next(parts)
    # If the whole batch fits in one section, `sections` yields the very header object that it was given.
    if section_header is header:
        count, data = _retain(body, header, kept)
        return None if count == header.count else _with_header(header, compress(header.compression, data), count)
    # Several sections are compressed as a stream. `count` is complete only after this loop.
    all_parts = chain([(body, section_header)], parts)
    compressed = bytearray()
    for chunk in compress_chunks(header.compression, retained(all_parts)):
        compressed += chunk
        # Even with fewer records, the batch can grow, if its producer compressed far better than Plait does.
        if len(compressed) > ENCODED_RECORD_BYTES_MAX:
            raise BatchInvalid(f"rewritten, the batch at offset {header.base_offset} would be too large")
    return None if count == header.count else _with_header(header, bytes(compressed), count)


def with_offsets(buffer: Buffer, offsets: Sequence[int]) -> bytes:
    """Give the records of a valid batch these ascending offsets."""
    header = read_header(buffer)
    deltas = (offset - offsets[0] for offset in offsets)
    parts: list[bytes] = []
    for body, _ in sections(buffer, header, DECOMPRESSED_BYTES_MAX):
        data = as_bytes(body)
        for start, end in pairwise(positions(data)):
            # A record starts with its length, an attributes byte, its timestamp delta and its offset delta.
            _, attributes_at = read_varint(data, start)
            _, delta_at = read_varint(data, attributes_at + 1)
            _, key_at = read_varint(data, delta_at)
            head = data[attributes_at:delta_at] + varint(next(deltas))
            record_length = len(head) + end - key_at
            parts += varint(record_length), head, data[key_at:end]
    header.base_offset = offsets[0]
    header.last_offset_delta = offsets[-1] - offsets[0]
    return _with_header(header, compress(header.compression, b"".join(parts)), header.count)


def _retain(body: Buffer, header: BatchHeader, kept: Sequence[tuple[int, int]]) -> tuple[int, bytes]:
    """Return the number and the bytes of a section's records in `kept`."""
    starts = positions(body)
    deltas = offset_deltas(body, header, starts)
    if not deltas:
        return 0, b""
    chunks: list[memoryview] = []
    count = 0
    base = header.base_offset
    # Go through the kept ranges that overlap the section, and copy the records of each as one slice.
    first_overlapping = bisect_left(kept, base + deltas[0], key=_last_offset)
    for at in range(first_overlapping, len(kept)):
        first, last = kept[at]
        if first > base + deltas[-1]:
            break
        first_record = bisect_left(deltas, first - base)
        end_record = bisect_right(deltas, last - base)
        if first_record < end_record:
            chunks.append(memoryview(body)[starts[first_record] : starts[end_record]])
            count += end_record - first_record
    return count, b"".join(chunks)


def _with_header(header: BatchHeader, records: bytes, count: int) -> bytes:
    """Build a batch from encoded records. COVERED is the part of the header that the CRC covers."""
    covered = COVERED.pack(
        header.attributes,
        header.last_offset_delta,
        header.base_timestamp_ms,
        header.max_timestamp_ms,
        header.producer_id,
        header.producer_epoch,
        header.base_sequence,
        count,
    )
    crc = crc32.iscsi(records, crc32.iscsi(covered))
    length = HEADER_BYTES - LENGTH_END + len(records)  # counts the bytes after the length field
    start = START.pack(header.base_offset, length, header.leader_epoch, header.magic, crc)
    return b"".join((start, covered, records))


def _last_offset(kept: tuple[int, int]) -> int:
    return kept[1]


def batches_of_runs(runs: Sequence[RecordRun], leader_epoch: int) -> list[bytes]:
    """Encode runs of consecutive records, sorted by offset, as uncompressed batches without a producer.

    Runs that come from the same stored batch go into the same new batch.
    """
    batches = []
    for _, same_batch in groupby(runs, attrgetter("base_offset")):
        parts = list(same_batch)
        last = parts[-1]
        header = BatchHeader(  # `_with_header` fills in the length, the CRC and the count
            base_offset=last.base_offset,
            length=0,
            leader_epoch=leader_epoch,
            magic=MAGIC,
            crc=0,
            attributes=TIMESTAMP_APPEND if last.append_time else 0,
            last_offset_delta=last.last_offset - last.base_offset,
            base_timestamp_ms=last.base_timestamp_ms,
            max_timestamp_ms=last.base_timestamp_ms,  # exact with `append_time`; the records are not searched
            producer_id=-1,
            producer_epoch=-1,
            base_sequence=-1,
            count=0,
        )
        records = b"".join([run.body for run in parts])
        batches.append(_with_header(header, records, sum([run.count for run in parts])))
    return batches
