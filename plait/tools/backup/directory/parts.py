"""Converts the saved states of Raft groups to what a restore sends: offsets, Redis strings and messages."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Mapping

from msgspec import msgpack

from plait.wire.backup.entries import OffsetsEntry, StringEntry, TopicEntry
from plait.wire.backup.pages import PAGE_BATCHES, PAGE_BYTES, PageBatch, PartitionPage

_decode_batches = msgpack.Decoder(list[PageBatch]).decode
_decode_strings = msgpack.Decoder(list[list[tuple[str, bytes | int, int | None]]]).decode
"""Decodes a list of hash buckets. Each lists its Redis strings as (name, value or offset, expiry time)."""


def offset_entries(
    state: bytes, topics: Mapping[str, TopicEntry], ends: Mapping[tuple[str, int], int]
) -> Iterator[OffsetsEntry]:
    """Yield the consumer groups' committed offsets in a saved state.

    `ends` has the end offset by topic and partition. A higher committed offset is lowered to it, so that no group
    skips what is published after the restore.
    """
    names = {topic.id: name for name, topic in topics.items()}
    # `native` and `kafka` say which kinds of client have committed for the group.
    for group, topic_id, rows, native, kafka in msgpack.decode(state):
        name = names.get(topic_id)
        if name is None:
            continue
        offsets = []
        for partition, offset, leader_epoch, metadata in rows:
            end = ends.get((name, partition), 0)
            offsets.append((partition, min(offset, end), leader_epoch, metadata))
        yield OffsetsEntry(group, name, offsets, native, kafka)


async def string_entries(state: bytes, batches: AsyncIterator[bytes]) -> AsyncIterator[StringEntry]:
    """Yield the Redis strings in a saved state.

    The state has each small value itself. For a large one, it has the offset of the batch that holds the value.
    """
    large = {}  # the name and deadline of each large value, by offset
    for bucket in _decode_strings(state):
        for name, value, deadline_ms in bucket:
            if isinstance(value, int):
                large[value] = name, deadline_ms
            else:
                yield StringEntry(name, value, deadline_ms)
    async for data in batches:
        for batch in _decode_batches(data):
            if batch.base_offset in large:
                name, deadline_ms = large.pop(batch.base_offset)
                yield StringEntry(name, batch.payload, deadline_ms)
    assert not large, "the batches include every live offset"


async def pages(page: PartitionPage, batches: AsyncIterator[bytes], snapshot: bytes) -> AsyncIterator[bytes]:
    """Yield a partition's encoded pages: first its message batches, and then its snapshot in chunks.

    `page` is the empty first page, and is reused for the later ones. Batches below its `previous_end` are left
    out, because the receiver has them. The snapshot begins in the last page of batches, so that a small partition
    needs only one page.
    """
    assert not page.batches

    def finish_page() -> bytes:
        """Return `page` encoded, and advance it in place to be the next page."""
        encoded = msgpack.encode(page)
        if page.batches:
            page.previous_end = page.batches[-1].end
        page.batches = []
        page.chunk_position += len(page.chunk)
        return encoded

    free_bytes = PAGE_BYTES  # the room that `page` has left for the snapshot
    async for data in batches:
        decoded = _decode_batches(data)
        for start in range(0, len(decoded), PAGE_BATCHES):
            # Send the previous page only now that more batches follow. The last one must wait for the snapshot.
            if page.batches:
                yield finish_page()
            candidates = decoded[start : start + PAGE_BATCHES]
            page.batches = [batch for batch in candidates if batch.base_offset >= page.previous_end]
            free_bytes = max(0, PAGE_BYTES - len(data))  # a low estimate if the page has only a part of `data`
    # Fill the rest of the last page of batches with the snapshot, and then as many more pages as it needs.
    while page.batches or page.chunk_position < len(snapshot):
        page.chunk = snapshot[page.chunk_position : page.chunk_position + free_bytes]
        free_bytes = PAGE_BYTES
        yield finish_page()
