"""Checks the batches of a mirror's page, and gives their records the source's offsets."""

from __future__ import annotations

from itertools import pairwise
from typing import NamedTuple

from cluster.model.features import LEVEL_9
from node.records.decompress import DECODED_BYTES_MAX
from node.records.redis.stream_ids import SEQUENCE_BITS, Stamp
from node.records.validation import check_batch
from plait.mirror_protocol.operations import RECORDS_MAX, CopiedBatch, Page
from plait.wire import Buffer
from plait.wire.batch.checks import BATCH_RECORDS_MAX, BatchLimits, validate
from plait.wire.batch.sparse import with_offsets
from plait.wire.errors import BatchInvalid
from plait.wire.setting_limits import RECORD_BYTES_MAX

_LIMITS = BatchLimits(RECORD_BYTES_MAX, RECORD_BYTES_MAX)
"""A topic's own limit is for new records. The source has accepted these already."""


class CheckedBatch(NamedTuple):
    data: Buffer
    records: int
    first: int
    end: int
    gaps: list[tuple[int, int]]
    """Inclusive."""
    stamp: Stamp | None


def check_page(page: Page) -> list[CheckedBatch]:
    """Run it in a thread. Raises BatchInvalid or RecordTooLarge."""
    edges = [edge for batch in page.batches for run in batch.runs for edge in run]
    if any(before > after for before, after in pairwise([page.first, *edges, page.end])):
        raise BatchInvalid("the page's offsets do not ascend; nothing was stored")
    stream_ids = [each for batch in page.batches for each in batch.stream_ids]
    if any(before >= after for before, after in pairwise(stream_ids)):
        raise BatchInvalid("the page's stream IDs do not ascend; nothing was stored")
    if stream_ids and not all(batch.stream_ids for batch in page.batches):
        raise BatchInvalid("only some of the page's batches have stream IDs; nothing was stored")
    return [_check(batch) for batch in page.batches]


def _check(batch: CopiedBatch) -> CheckedBatch:
    header = validate(batch.data, _LIMITS)
    if header.producer_id >= 0 or header.is_transactional or header.is_control:
        raise BatchInvalid("a mirror's batch cannot have a producer or a transaction; nothing was stored")
    first = batch.runs[0][0]
    end = batch.runs[-1][1]
    lengths = [run_end - run_first for run_first, run_end in batch.runs]
    if sum(lengths) != header.count or not all(lengths):
        raise BatchInvalid("the batch needs one offset for each record; nothing was stored")
    if header.count > RECORDS_MAX or end - first > BATCH_RECORDS_MAX:
        raise BatchInvalid("the batch has too many records or offsets; nothing was stored")
    gaps = [(before[1], after[0] - 1) for before, after in pairwise(batch.runs) if before[1] < after[0]]
    if batch.stream_ids and (gaps or len(batch.stream_ids) != header.count):
        raise BatchInvalid("the batch needs one stream ID for each offset; nothing was stored")
    data = check_batch(batch.data, header, _LIMITS, LEVEL_9, DECODED_BYTES_MAX)
    assert data is not None, "a thread checks any batch"
    if gaps:
        data = with_offsets(data, [offset for run in batch.runs for offset in range(*run)])
    return CheckedBatch(data, header.count, first, end, gaps, _stamp(batch.stream_ids))


def _stamp(stream_ids: list[tuple[int, int]]) -> Stamp | None:
    runs: list[list[int]] = []
    previous = 0
    for time_ms, sequence in stream_ids:
        entry_id = time_ms << SEQUENCE_BITS | sequence
        if runs and entry_id == previous + 1:
            runs[-1][1] += 1
        else:
            runs.append([entry_id, 1])
        previous = entry_id
    return Stamp(runs) if runs else None
