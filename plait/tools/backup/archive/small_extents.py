"""Chooses and joins small extents.

An extent is at most as large as a *page*. A slow partition adds a small one at every backup, so without merging
their number would grow with time.

A page is the most that one request to the cluster carries: PAGE_BYTES, in up to PAGE_BATCHES message batches.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import takewhile

from msgspec import Raw, msgpack

from plait.wire.backup.pages import PAGE_BATCHES, PAGE_BYTES, PageBatch
from plait.wire.backup.tiers import Extent

MERGED_EXTENTS_MIN = 4
"""The fewest extents that are worth a merge. An extent is small if a page has room for this many of its size."""

_decode_batches = msgpack.Decoder(list[PageBatch]).decode
_split_batches = msgpack.Decoder(list[Raw]).decode


def is_small_page(size_bytes: int, batches: int) -> bool:
    return size_bytes * MERGED_EXTENTS_MIN <= PAGE_BYTES and batches * MERGED_EXTENTS_MIN <= PAGE_BATCHES


def is_small(extent: Extent) -> bool:
    return is_small_page(extent.blob.size_bytes, extent.batches)


def worth_merging(run: Sequence[Extent]) -> Sequence[Extent]:
    """Return the end of a run of small extents that should be merged now, which may be empty.

    The merge begins at the first extent that is no larger than all later ones together. It thus at least doubles
    that extent, so that a byte is rewritten only a few times.
    """
    later_bytes = sum(extent.blob.size_bytes for extent in run)
    for position, extent in enumerate(run):
        later_bytes -= extent.blob.size_bytes
        if extent.blob.size_bytes <= later_bytes and len(run) - position >= MERGED_EXTENTS_MIN:
            return run[position:]
    return []


def small_tail(extents: Sequence[Extent]) -> list[Extent]:
    """Return the small extents at the end of a list."""
    newest_first = list(takewhile(is_small, reversed(extents)))
    return list(reversed(newest_first))


def count_batches(data: bytes) -> int:
    return len(_split_batches(data))


def join_batches(blobs: Iterable[bytes]) -> bytes:
    """Join the blobs of consecutive extents. Extents can overlap, so a batch may be in two of them."""
    joined: list[PageBatch] = []
    for data in blobs:
        end = joined[-1].end if joined else 0
        joined += [batch for batch in _decode_batches(data) if batch.base_offset >= end]
    return msgpack.encode(joined)
