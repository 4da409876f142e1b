"""Checks the batches of a mirror's page, and gives their records the source's offsets.

A mirror copies another broker's partition in pages, and keeps its offsets. Those can have gaps, so each batch
comes with `runs`: the (first, exclusive end) ranges of its records' offsets.
"""

from __future__ import annotations

from itertools import pairwise
from typing import NamedTuple

from node.records.decompress import DECODED_BYTES_MAX
from node.records.redis.stream_ids import SEQUENCE_BITS, Stamp
from node.records.validation import check_batch
from plait.wire import Buffer
from plait.wire.batch.checks import BATCH_RECORDS_MAX, BatchLimits, validate
from plait.wire.batch.sparse import with_offsets
from plait.wire.errors import BatchInvalid
from plait.wire.mirror.operations import RECORDS_MAX, CopiedBatch, MirrorPage
from plait.wire.setting_limits import RECORD_BYTES_MAX

_LIMITS = BatchLimits(RECORD_BYTES_MAX, RECORD_BYTES_MAX)
"""The highest possible limits. The topic's own do not apply, because the source has accepted these records."""


class CheckedBatch(NamedTuple):
    data: Buffer
    records: int
    first: int
    end: int
    gaps: list[tuple[int, int]]
    """The (first, last) ranges of the offsets within the batch that have no record."""
    stamp: Stamp | None
    """The records' Redis stream IDs, if they have any."""


def check_page(page: MirrorPage) -> list[CheckedBatch]:
    """Validate a page's batches. This is slow, so call it in a thread. Raises BatchInvalid or RecordTooLarge."""
    edges: list[int] = []  # the first and the end offset of every range, in order
    for batch in page.batches:
        for first, end in batch.offset_ranges:
            edges += [first, end]
    if any(before > after for before, after in pairwise([page.first, *edges, page.end])):
        raise BatchInvalid("the page's offsets do not ascend; nothing was stored")
    stream_ids = [stream_id for batch in page.batches for stream_id in batch.stream_ids]
    if any(before >= after for before, after in pairwise(stream_ids)):
        raise BatchInvalid("the page's stream IDs do not ascend; nothing was stored")
    if stream_ids and not all(batch.stream_ids for batch in page.batches):
        raise BatchInvalid("only some of the page's batches have stream IDs; nothing was stored")
    return [_check(batch) for batch in page.batches]


def _check(batch: CopiedBatch) -> CheckedBatch:
    header = validate(batch.data, _LIMITS)
    if header.producer_id >= 0 or header.is_transactional or header.is_control:
        raise BatchInvalid("a mirror's batch cannot have a producer or a transaction; nothing was stored")
    first, _ = batch.offset_ranges[0]
    _, end = batch.offset_ranges[-1]
    lengths = [range_end - range_first for range_first, range_end in batch.offset_ranges]
    if sum(lengths) != header.count or not all(lengths):
        raise BatchInvalid("the batch needs one offset for each record; nothing was stored")
    if header.count > RECORDS_MAX or end - first > BATCH_RECORDS_MAX:
        raise BatchInvalid("the batch has too many records or offsets; nothing was stored")
    gaps = []
    for (_, previous_end), (next_first, _) in pairwise(batch.offset_ranges):
        if previous_end < next_first:
            gaps.append((previous_end, next_first - 1))
    if batch.stream_ids and (gaps or len(batch.stream_ids) != header.count):
        raise BatchInvalid("the batch needs one stream ID for each offset; nothing was stored")
    data = check_batch(batch.data, header, _LIMITS, max_decoded_bytes=DECODED_BYTES_MAX)
    assert data is not None, "with the full decoding limit, check_batch never defers to a thread"
    if gaps:
        data = with_offsets(data, [offset for bounds in batch.offset_ranges for offset in range(*bounds)])
    return CheckedBatch(data, header.count, first, end, gaps, _stamp(batch.stream_ids))


def _stamp(stream_ids: list[tuple[int, int]]) -> Stamp | None:
    """Encode (milliseconds, sequence) stream IDs as [first ID, count] runs of consecutive IDs."""
    runs: list[list[int]] = []
    previous = 0
    for time_ms, sequence in stream_ids:
        entry_id = time_ms << SEQUENCE_BITS | sequence
        if runs and entry_id == previous + 1:
            first_id, count = runs[-1]
            runs[-1] = [first_id, count + 1]
        else:
            runs.append([entry_id, 1])
        previous = entry_id
    return Stamp(runs) if runs else None
