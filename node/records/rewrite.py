"""What is left of a batch entry when most of its records are done, or replaced by newer ones. Pure.

The storage calls it in a thread, when it writes old segments anew; readers of a compacted topic do before that.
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
    """The entry with only those of its records whose offsets are live, in the same place of the log.

    The entry itself where that would not be smaller, or where its batch cannot be opened.
    """
    left = stripped(entry, live)
    return left if len(left.payload) < len(entry.payload) else entry


def stripped(entry: Entry, live: Sequence[Range]) -> Entry:
    """As `condensed`, however large it gets; without a payload where none of its records is live."""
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
