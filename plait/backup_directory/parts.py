"""Converts the parts of a cut to the entries and pages that a restore sends."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Mapping

from msgspec import msgpack

from plait.backup_directory.files import Entry
from plait.backup_protocol.pages import PAGE_BYTES, Page, PageBatch

_decode_batches = msgpack.Decoder(list[PageBatch]).decode
_decode_strings = msgpack.Decoder(list[list[tuple[str, bytes | int, int | None]]]).decode


def topics_of(definitions: list[Entry]) -> dict[str, Entry]:
    return {each["name"]: each for each in definitions if each["type"] in ("queue", "topic")}


def offset_entries(
    state: bytes, topics: Mapping[str, Entry], ends: Mapping[tuple[str, int], int]
) -> Iterator[Entry]:
    """Lower each offset to its partition's end, so that no group skips what is published after the restore."""
    names = {each["id"]: name for name, each in topics.items()}
    for group, topic_id, rows, native, kafka in msgpack.decode(state):
        if (name := names.get(topic_id)) is not None:
            offsets = [[at, min(offset, ends.get((name, at), 0)), *rest] for at, offset, *rest in rows]
            yield {
                "type": "offsets",
                "group": group,
                "topic": name,
                "offsets": offsets,
                "native": native,
                "kafka": kafka,
            }


async def string_entries(state: bytes, batches: AsyncIterator[bytes]) -> AsyncIterator[Entry]:
    """The state has each small value, and the offset of each large one."""
    large = {}
    for bucket in _decode_strings(state):
        for name, value, deadline_ms in bucket:
            if isinstance(value, int):
                large[value] = name, deadline_ms
            else:
                yield {"type": "string", "name": name, "value": value, "deadline_ms": deadline_ms}
    async for data in batches:
        for each in _decode_batches(data):
            if found := large.pop(each.base_offset, None):
                yield {"type": "string", "name": found[0], "value": each.payload, "deadline_ms": found[1]}
    assert not large, "the batches include every live offset"


async def pages(page: Page, batches: AsyncIterator[bytes], snapshot: bytes) -> AsyncIterator[bytes]:
    """Yield a partition's encoded pages, beginning with `page`, which is empty."""
    size_bytes = 0

    def take() -> bytes:
        encoded = msgpack.encode(page)
        page.previous_end = page.batches[-1].end if page.batches else page.previous_end
        page.batches, page.chunk_position = [], page.chunk_position + len(page.chunk)
        return encoded

    async for data in batches:
        if page.batches:
            yield take()
        page.batches = [each for each in _decode_batches(data) if each.base_offset >= page.previous_end]
        size_bytes = len(data)
    while page.batches or page.chunk_position < len(snapshot):
        page.chunk = snapshot[page.chunk_position : page.chunk_position + max(0, PAGE_BYTES - size_bytes)]
        size_bytes = 0
        yield take()
