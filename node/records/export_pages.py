"""The pages of an exported partition. Backups store them, so later releases must keep reading this format.

A page is a MessagePack array of the fields of `Page`. An export has the partition's batch entries in offset order,
followed by its snapshot (node/state/machine.py) in chunks.
"""

from __future__ import annotations

import struct
from typing import Annotated

from msgspec import DecodeError, Meta, Struct, msgpack

from node.records.entries import batch_of, read_envelope
from plait.wire import Buffer
from plait.wire.batch.header import checksum, read_header
from plait.wire.errors import BadRequest, BatchInvalid
from replication.machine.interface import NewerVersion

PAGE_FORMAT = 1
PAGE_BYTES = 1 << 20
"""Maximum payload of a page, unless it holds a single larger batch."""
PAGE_BATCHES = 1_000
"""Maximum batches in a page, which bounds the time to check and apply it."""

_Count = Annotated[int, Meta(ge=0, le=1 << 61)]


class SubscriptionOrigin(Struct, array_like=True):
    """The source of a subscription's dead letters, by name: the ids in their batch differ in another cluster."""

    topic: str
    partition: _Count
    subscription: str


class PageBatch(Struct, array_like=True, gc=False):
    base_offset: _Count
    record_count: Annotated[int, Meta(ge=1, lt=1 << 31)]
    payload: bytes
    """A batch entry as stored (node/records/entries.py)."""
    origin: SubscriptionOrigin | None = None

    @property
    def end(self) -> int:
        return self.base_offset + self.record_count


class Page(Struct, array_like=True):
    format: int
    export_id: Annotated[str, Meta(min_length=1, max_length=64)]
    is_queue: bool
    previous_end: _Count
    """The offset after the batches of all earlier pages."""
    batches: Annotated[list[PageBatch], Meta(max_length=PAGE_BATCHES)]
    snapshot_bytes: Annotated[int, Meta(ge=1, lt=1 << 32)]
    """The size of the whole snapshot."""
    chunk_position: _Count
    chunk: bytes


def decode_page(data: Buffer) -> Page:
    """Decode a page from a client and check its batches. Raises BadRequest."""
    try:
        page = msgpack.decode(data, type=Page)
        if page.format != PAGE_FORMAT:
            raise ValueError(f"it has format {page.format}, and this node reads format {PAGE_FORMAT}")
        if page.chunk_position + len(page.chunk) > page.snapshot_bytes:
            raise ValueError("its snapshot chunk is too long")
        end = page.previous_end
        for each in page.batches:
            _check_batch(each, end)
            end = each.end
    except (DecodeError, ValueError, NewerVersion, IndexError, struct.error, BatchInvalid) as error:
        raise BadRequest(
            f"the page is not from a Plait backup that this node can read: {error}; nothing was imported"
        ) from None
    return page


def _check_batch(each: PageBatch, previous_end: int) -> None:
    read_envelope(each.payload)
    batch = batch_of(each.payload)
    header = read_header(batch)
    if not previous_end <= each.base_offset == header.base_offset or header.last_offset >= each.end:
        raise ValueError(f"the batch at offset {each.base_offset} is out of order")
    if header.size_bytes != len(batch) or header.crc != checksum(batch):
        raise ValueError(f"the batch at offset {each.base_offset} is corrupt")
