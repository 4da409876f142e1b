"""Rewrite a batch entry without its settled or compacted records.

Storage calls these pure functions in a thread when it rewrites old segments. Until then, readers of a compacted
topic call them on each read.

Rule: a record is removed only if its offset is outside `live`, the ranges that the partition still needs. The
entry keeps its log position and its offsets. An entry without any live record gets an empty payload.
"""

from __future__ import annotations

from collections.abc import Sequence

from node.records.decompress import DECODED_BYTES_MAX
from node.records.entries import KIND_BATCH, batch_of
from plait.wire.batch.sparse import retain_records
from plait.wire.errors import BatchInvalid
from replication.machine.interface import Entry, Range
from replication.storage.ranges import overlaps


def shrink_entry(entry: Entry, live: Sequence[Range]) -> Entry:
    """Return the entry with only its live records, at the same log position.

    Returns the original if the result would not be smaller or the batch is undecodable.
    """
    rewritten = strip_entry(entry, live)
    return rewritten if len(rewritten.payload) < len(entry.payload) else entry


def strip_entry(entry: Entry, live: Sequence[Range]) -> Entry:
    """Return the entry with only the records in `live`, even if re-encoding makes it larger."""
    if entry.kind != KIND_BATCH:
        return entry
    if not overlaps(live, entry.base_offset, entry.base_offset + entry.record_count - 1):
        return Entry(entry.index, entry.term, entry.kind, entry.base_offset, entry.record_count, b"")
    batch = batch_of(entry.payload)
    try:
        rewritten = retain_records(batch, live, DECODED_BYTES_MAX)
    except BatchInvalid:
        return entry
    if rewritten is None:  # the batch stays as it is
        return entry
    head = memoryview(entry.payload)[: len(entry.payload) - len(batch)]  # all that precedes the batch
    return Entry(
        entry.index, entry.term, entry.kind, entry.base_offset, entry.record_count, b"".join((head, rewritten))
    )
