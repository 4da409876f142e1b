"""Checks the pages that a restore sends. Each has batches of one partition, and a chunk of its snapshot."""

from __future__ import annotations

import struct

from msgspec import DecodeError, msgpack

from node.records.entries import batch_of, read_envelope
from plait.wire import Buffer
from plait.wire.backup.pages import PAGE_FORMAT, PageBatch, PartitionPage
from plait.wire.batch.header import checksum, read_header
from plait.wire.errors import BadRequest, BatchInvalid
from replication.machine.interface import NewerVersion


def decode_page(data: Buffer) -> PartitionPage:
    """Decode a page from a client and check its batches. Raises BadRequest."""
    try:
        page = msgpack.decode(data, type=PartitionPage)
        if page.format != PAGE_FORMAT:
            raise ValueError(f"it has format {page.format}, and this node reads format {PAGE_FORMAT}")
        if page.chunk_position + len(page.chunk) > page.snapshot_bytes:
            raise ValueError("its snapshot chunk is too long")
        end = page.previous_end
        for page_batch in page.batches:
            _check_batch(page_batch, end)
            end = page_batch.end
    except (DecodeError, ValueError, NewerVersion, IndexError, struct.error, BatchInvalid) as error:
        raise BadRequest(
            f"the page is not from a Plait backup that this node can read: {error}; nothing was imported"
        ) from None
    return page


def _check_batch(page_batch: PageBatch, previous_end: int) -> None:
    read_envelope(page_batch.payload)  # raises NewerVersion for an unknown format
    batch = batch_of(page_batch.payload)
    header = read_header(batch)
    matches_header = header.base_offset == page_batch.base_offset and header.last_offset < page_batch.end
    if page_batch.base_offset < previous_end or not matches_header:
        raise ValueError(f"the batch at offset {page_batch.base_offset} is out of order")
    if header.size_bytes != len(batch) or header.crc != checksum(batch):
        raise ValueError(f"the batch at offset {page_batch.base_offset} is corrupt")
