"""Reads and checks many blobs with few requests and bounded memory.

Each span of a tier has a stored *list* of its extents.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Iterator

from msgspec import Struct

from plait.common.progress import Progress
from plait.tools.backup.archive.errors import Damaged, abridged
from plait.tools.backup.archive.format import SavedPart
from plait.tools.backup.archive.reader import Archive, ReadOutcome
from plait.tools.backup.archive.tasks import for_each
from plait.wire.backup.tiers import Blob, decode_extents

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


class _NeededSpan(Struct):
    """The offsets that a partition, named as TOPIC/NUMBER, needs of a span."""

    partition: str
    start: int
    end: int


async def find_tier_damage(archive: Archive, starts: Iterable[tuple[SavedPart, int]]) -> list[str]:
    """Describe the missing and truncated objects of tiers. `starts` has each partition's first needed offset."""
    # Group the spans by the cluster in whose folder they are stored, and then by the blob that holds their list.
    by_cluster: dict[str, dict[Blob, list[_NeededSpan]]] = defaultdict(dict)
    for saved, start in starts:
        partition = f"{saved.part.name}/{saved.part.partition}"
        for span in saved.spans:
            if span.end > start:
                needed = _NeededSpan(partition, start, span.end)
                by_cluster[span.cluster_id].setdefault(span.blob, []).append(needed)
    findings = []
    for cluster_id, spans in by_cluster.items():
        findings += await _find_span_damage(archive.of_cluster(cluster_id), spans)
    return findings


async def _find_span_damage(archive: Archive, spans: dict[Blob, list[_NeededSpan]]) -> list[str]:
    """Describe the damage in one cluster's folder. `spans` is keyed by the blob with each span's list."""
    damage: dict[str, Damaged] = {}  # by pack
    last_blobs: dict[str, Blob] = {}  # each pack's last needed blob, which shows how long the pack must be
    # `ends[pack][partition]` is the offset after the partition's last record that depends on the pack.
    ends: dict[str, dict[str, int]] = defaultdict(dict)

    def need(blob: Blob, partition: str, end: int) -> None:
        ends[blob.pack][partition] = max(end, ends[blob.pack].get(partition, 0))
        if blob.pack not in last_blobs or blob.start > last_blobs[blob.pack].start:
            last_blobs[blob.pack] = blob

    def on_list(blob: Blob, outcome: ReadOutcome) -> None:
        for span in spans[blob]:
            if isinstance(outcome, Damaged):
                damage[blob.pack] = outcome
                need(blob, span.partition, span.end)  # without its list, the whole span is unreadable
                continue
            for extent in decode_extents(outcome):
                if extent.end > span.start:
                    need(extent.blob, span.partition, extent.end)

    await archive.read_each(spans, on_list)
    damage.update(await archive.find_damage(last_blobs.values()))
    findings = []
    for pack, error in sorted(damage.items()):
        places = [f"{partition}, before offset {end}" for partition, end in sorted(ends[pack].items())]
        findings.append(f"{error.finding} ({abridged(places)})")
    return findings


def _grouped(blobs: Iterable[Blob]) -> Iterator[list[Blob]]:
    """Group consecutive blobs of the same pack, up to READ_BYTES."""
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
