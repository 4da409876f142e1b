"""Rewrite a batch entry without its settled or compacted records.

Storage calls these pure functions in a thread when it rewrites old segments. Until then, readers of a compacted
topic call them on each read.
"""

from __future__ import annotations

from collections.abc import Sequence

from node.records.decompress import BATCH_OPEN_BYTES
from node.records.entries import KIND_BATCH, batch_of
from plait.wire.errors import BatchInvalid
from plait.wire.sparse_batch import thinned
from replication.machine.interface import Entry, Range
from replication.storage.ranges import touches


def condensed(entry: Entry, live: Sequence[Range]) -> Entry:
    """Return the entry with only its live records, at the same log position.

    Returns the original if the result would not be smaller or the batch is undecodable.
    """
    left = stripped(entry, live)
    return left if len(left.payload) < len(entry.payload) else entry


def stripped(entry: Entry, live: Sequence[Range]) -> Entry:
    """Return the entry with only its live records, even if that is larger. With none, the payload is empty."""
    if entry.kind != KIND_BATCH:
        return entry
    if not touches(live, entry.mark, entry.mark + entry.span - 1):
        return Entry(entry.index, entry.term, entry.kind, entry.mark, entry.span, b"")
    batch = batch_of(entry.payload)
    try:
        left = thinned(batch, live, BATCH_OPEN_BYTES)
    except BatchInvalid:
        return entry
    if left is None:
        return entry
    head = memoryview(entry.payload)[: len(entry.payload) - len(batch)]
    return Entry(entry.index, entry.term, entry.kind, entry.mark, entry.span, b"".join((head, left)))
