"""The pages of an exported partition. Backups store them, so later releases must keep reading this format.

A page is a MessagePack array of the fields of `PartitionPage`. An export has the partition's batch entries in
offset order, followed by its snapshot (node/state/machine.py) in chunks.
"""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

PAGE_FORMAT = 1
PAGE_BYTES = 1 << 20
"""Maximum payload of a page, unless it holds a single larger batch."""
PAGE_BATCHES = 1_000
"""Maximum batches in a page, which bounds the time to check and apply it."""

_Count = Annotated[int, Meta(ge=0, le=1 << 61)]


class SubscriptionOrigin(Struct, array_like=True):
    """Names the subscription that a batch of dead letters came from.

    The batch itself identifies the subscription by ids, which are different in another cluster.
    """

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


class PartitionPage(Struct, array_like=True):
    format: int
    export_id: Annotated[str, Meta(min_length=1, max_length=64)]
    is_queue: bool
    previous_end: _Count
    """The offset after the batches of all earlier pages."""
    batches: Annotated[list[PageBatch], Meta(max_length=PAGE_BATCHES)]
    snapshot_bytes: Annotated[int, Meta(ge=0, lt=1 << 32)]
    """The size of the whole snapshot. It is 0 for a standby cluster, which gets its snapshot when promoted."""
    chunk_position: _Count
    """Where `chunk` begins in the snapshot, in bytes."""
    chunk: bytes
