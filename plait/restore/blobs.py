"""Reads and checks many blobs with few requests and bounded memory."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Iterator

from plait.archive.errors import Damaged, abridged
from plait.archive.format import SavedPart
from plait.archive.reader import Archive
from plait.archive.tasks import for_each
from plait.backup_protocol.tiers import Blob
from plait.progress import Progress

READS_IN_FLIGHT = 8
READ_BYTES = 1 << 20
"""Smaller blobs of one pack are read together, up to this size."""


async def read_in_order(archive: Archive, blobs: Iterable[Blob]) -> AsyncIterator[bytes]:
    for group in _grouped(blobs):
        for data in await archive.read_many(group):
            yield data


async def verify_blobs(archive: Archive, blobs: Iterable[Blob], progress: Progress) -> None:
    """Read the blobs and discard them. Raises Damaged."""

    async def read(group: list[Blob]) -> None:
        await archive.read_many(group)
        progress.advance(sum(blob.stored_bytes for blob in group))

    as_stored = sorted(blobs, key=lambda blob: (blob.pack, blob.start))
    await for_each(_grouped(as_stored), read, READS_IN_FLIGHT)


async def find_tier_damage(archive: Archive, starts: Iterable[tuple[SavedPart, int]]) -> list[str]:
    """Describe the missing and truncated objects of each part's tier, from an offset on."""
    places: dict[str, list[str]] = {}  # by finding, because partitions share packs
    last_blobs: dict[str, dict[str, Blob]] = defaultdict(dict)  # by cluster and pack
    ends: dict[str, dict[str, int]] = defaultdict(dict)  # by pack and partition
    for saved, start in starts:
        partition = f"{saved.part.name}/{saved.part.partition}"
        for span in saved.spans:
            if span.end <= start:
                continue
            try:
                extents = await archive.extents(span, start)
            except Damaged as error:
                places.setdefault(error.finding, []).append(f"{partition}, before offset {span.end}")
                continue
            by_pack = last_blobs[span.cluster_id]
            for extent in extents:
                blob = extent.blob
                ends[blob.pack][partition] = extent.end
                if blob.pack not in by_pack or blob.start > by_pack[blob.pack].start:
                    by_pack[blob.pack] = blob
    for cluster_id, by_pack in last_blobs.items():
        damaged = await archive.of_cluster(cluster_id).find_damage(list(by_pack.values()))
        for pack, damage in damaged.items():
            for partition, end in ends[pack].items():
                places.setdefault(damage.finding, []).append(f"{partition}, before offset {end}")
    return [f"{finding} ({abridged(partitions)})" for finding, partitions in places.items()]


def _grouped(blobs: Iterable[Blob]) -> Iterator[list[Blob]]:
    group: list[Blob] = []
    size_bytes = 0
    for blob in blobs:
        if group and (blob.pack != group[0].pack or size_bytes + blob.size_bytes > READ_BYTES):
            yield group
            group = []
            size_bytes = 0
        group.append(blob)
        size_bytes += blob.size_bytes
    if group:
        yield group
