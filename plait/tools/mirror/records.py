"""Builds the batches that a mirror sends to Plait."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence

from msgspec import Struct

from plait.wire.batch.builder import BatchBuilder, Headers
from plait.wire.batch.checks import BATCH_RECORDS_MAX
from plait.wire.batch.compression import compress
from plait.wire.mirror.operations import RECORDS_MAX, CopiedBatch

BATCH_BYTES = 512 << 10
SAMPLE_BYTES = 8 << 10


class Record(Struct, gc=False):
    offset: int
    key: bytes | None
    value: bytes | None
    headers: Headers | bytes
    timestamp_ms: int | None
    """None if the source does not tell."""


def build_batches(records: Sequence[Record], may_compress: bool = False) -> Iterator[CopiedBatch]:
    """Pack records with ascending offsets into batches.

    The offsets may have gaps, so each batch comes with its ranges of consecutive offsets, as (first, end). For
    example, the offsets 3, 4 and 9 give the ranges (3, 5) and (9, 10).
    """
    now_ms = time.time_ns() // 1_000_000
    builder = BatchBuilder()
    ranges: list[tuple[int, int]] = []
    first = 0  # where the current range starts
    end = 0  # the offset after the current range
    # A batch spans at most BATCH_RECORDS_MAX offsets, gaps included.
    limit = 0  # the first offset that is too high for the current batch
    for record in records:
        value = record.value
        is_full = builder.size_bytes + len(value or b"") > BATCH_BYTES or builder.count == RECORDS_MAX
        if builder.count and (is_full or record.offset >= limit):
            yield CopiedBatch(_encode(builder, may_compress), [*ranges, (first, end)])
            builder = BatchBuilder()
        if not builder.count:  # this record begins a batch
            ranges = []
            first = record.offset
            limit = first + BATCH_RECORDS_MAX
        elif record.offset != end:  # after a gap, it begins a range
            ranges.append((first, end))
            first = record.offset
        end = record.offset + 1
        builder.append(
            value, record.key, record.headers, now_ms if record.timestamp_ms is None else record.timestamp_ms
        )
    if builder.count:
        yield CopiedBatch(_encode(builder, may_compress), [*ranges, (first, end)])


def count_records(batch: CopiedBatch) -> int:
    return sum(end - first for first, end in batch.offset_ranges)


def _encode(builder: BatchBuilder, may_compress: bool) -> bytes:
    """Build the batch, compressed if that shrinks a sample by at least a third.

    The mirror cannot see the producer's codec, so it uses gzip, the only one that every Kafka client reads.
    """
    plain = builder.build()
    sample = plain[-SAMPLE_BYTES:]
    if not may_compress:
        return plain
    compressed_bytes = len(compress("gzip", sample))
    if 3 * compressed_bytes > 2 * len(sample):  # over two thirds of the size remain
        return plain
    builder.compression = "gzip"
    return builder.build()
