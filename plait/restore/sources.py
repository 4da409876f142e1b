"""What a restore reads: a backup directory, or a checkpoint of an archive."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Container, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from pathlib import Path

from msgspec import DecodeError, msgpack

from plait.archive.errors import BackupInvalid, Damaged, abridged
from plait.archive.format import FORMAT, Checkpoint, Index, SavedPart, format_time
from plait.archive.reader import Archive
from plait.archive.tasks import for_each
from plait.archive.writer import DEFINITIONS_GROUP
from plait.backup_directory.files import (
    DEFINITIONS,
    OFFSETS,
    Entry,
    Manifest,
    Section,
    decode_entries,
    read_entries,
    read_pages,
    verify,
)
from plait.backup_directory.parts import offset_entries, pages, string_entries, topics_of
from plait.backup_protocol.operations import RANGES_MAX, Cluster, FindUnreadable, PrepareImport
from plait.backup_protocol.pages import PAGE_FORMAT, Page
from plait.backup_protocol.tiers import Blob, Span
from plait.progress import Progress

READS_IN_FLIGHT = 8


class DirectoryBackup:
    def __init__(self, directory: Path) -> None:
        """Verify the backup. Raises BackupInvalid or OSError."""
        self._directory = directory
        self.manifest = verify(directory)
        self.definitions = [each for each in read_entries(directory, DEFINITIONS) if each["type"] != "string"]
        self.topics = topics_of(self.definitions)
        self.series = self.manifest.id

    async def share_tiers(self, cluster: Cluster) -> None:
        """A directory has a copy of every record."""

    async def has_lost_tiers(self, sections: Sequence[Section]) -> bool:
        return False

    def warnings(self, cluster_id: str, names: Container[str]) -> list[str]:
        return []

    async def verify(self, names: Container[str] | None = None) -> None:
        """That was done before connecting."""

    async def strings(self) -> AsyncIterator[Entry]:
        for entry in read_entries(self._directory, DEFINITIONS):
            if entry["type"] == "string":
                yield entry

    async def offsets(self) -> list[Entry]:
        # An omitted partition starts again at offset 0, so an old offset, or none, could skip new records.
        omitted = {(each.name, each.partition) for each in self.manifest.omitted}
        return [
            each
            | {"offsets": [[r[0], 0, -1, ""] if (each["topic"], r[0]) in omitted else r for r in each["offsets"]]}
            for each in read_entries(self._directory, OFFSETS)
        ]

    def largest_page_bytes(self, section: Section) -> int:
        return max(map(len, read_pages(self._directory, section)))

    def plan(self, section: Section) -> PrepareImport:
        try:
            page = msgpack.decode(next(read_pages(self._directory, section), b""), type=Page)
        except (DecodeError, TypeError) as error:
            raise BackupInvalid(f"{section.name!r} has an invalid page ({error}); use another backup") from None
        return PrepareImport(section.name, section.partition, page.export_id, page.snapshot_bytes, [])

    async def pages(self, section: Section, plan: PrepareImport, offset: int) -> AsyncIterator[bytes]:
        """The partition ignores the pages that it has."""
        for page in read_pages(self._directory, section):
            yield page


class ArchivedBackup:
    def __init__(self, archive: Archive, checkpoint: Checkpoint, index: Index, definitions: list[Entry]) -> None:
        self._archive = archive
        self._index = index
        self.checkpoint = checkpoint
        self._is_shared = False
        self._tier_damage: list[str] = []
        self.definitions = definitions
        self.topics = topics_of(definitions)
        self.series = backup_id(checkpoint.cluster_id, checkpoint.series)
        """Equal in backups whose ids and offsets mean the same."""
        self.partitions = {(e.part.name, e.part.partition): e for e in index.values() if e.part.kind == "messages"}
        counts = Counter(each["type"] for each in definitions)
        for saved in index.values():
            counts[{"messages": "message", "strings": "string"}.get(saved.part.kind, "offsets")] += saved.count
        sections = [
            Section(
                *key,
                0,
                sum(each.size_bytes for each in saved.blobs())
                + sum(max(e.stored_bytes, e.largest_bytes) for e in saved.spans),
                saved.count,
            )
            for key, saved in self.partitions.items()
        ]
        name, time = backup_id(checkpoint.cluster_id, checkpoint.number), format_time(checkpoint.time_ms)
        origin = checkpoint.plait_version, checkpoint.cluster_id
        counts = Counter({"message": 0, **+counts})
        self.manifest = Manifest(FORMAT, name, *origin, time, time, counts, sections, checkpoint.omitted)

    @classmethod
    async def open(cls, archive: Archive, checkpoint: Checkpoint) -> ArchivedBackup:
        index = await archive.index(checkpoint)
        return cls(
            archive, checkpoint, index, decode_entries(await archive.read_all(index[DEFINITIONS_GROUP].state))
        )

    async def share_tiers(self, cluster: Cluster) -> None:
        """Leave the tiered records in the archive if the cluster's nodes can read them there."""
        samples: dict[str, Span] = {}
        for span in (span for each in self._index.values() for span in each.spans):
            with suppress(Damaged):
                if span.cluster_id not in samples and await self._archive.extents(span, 0):
                    samples[span.cluster_id] = span
        causes = [await cluster.run(FindUnreadable(each)) for each in samples.values()]
        self._is_shared = not any(causes)

    async def has_lost_tiers(self, sections: Sequence[Section]) -> bool:
        """Return whether the checkpoint has expired, which frees tiered records that the restore does not read."""
        shares = self._is_shared and any(self.partitions[each.name, each.partition].spans for each in sections)
        return shares and await self.has_expired()

    async def has_expired(self) -> bool:
        return await self._archive.has_expired(self.checkpoint.number)

    def warnings(self, cluster_id: str, names: Container[str]) -> list[str]:
        parts = (each for each in self._index.values() if self._is_shared and each.part.name in names)
        lenders = sorted({span.cluster_id for each in parts for span in each.spans} - {cluster_id})
        return [f"{each}; reading those records fails until it is back" for each in self._tier_damage] + [
            f"keep {self._archive.of_cluster(each).url}: it has the only copy of the tiered records, until "
            "this cluster's archiver has copied them"
            for each in lenders
        ]

    async def verify(self, names: Container[str] | None = None) -> None:
        """Read everything, or what the named queues and topics need. Raises BackupInvalid."""
        parts, sizes = self._index.values(), dict[str, dict[str, int]]()
        wanted = [
            each for each in parts if names is None or each.part.name in names or each.part.kind == "offsets"
        ]

        async def read(archive: Archive, blob: Blob) -> None:
            await archive.read(blob)
            progress.advance(blob.stored_bytes)

        async def listing(archive: Archive) -> dict[str, int]:
            sizes[archive.url] = sizes.get(archive.url) or await archive.store.sizes(archive.packs)
            return sizes[archive.url]

        blobs = [blob for each in wanted for blob in each.blobs()]
        for damage in self._archive.incomplete(blobs, await listing(self._archive)).values():
            raise damage
        tiered_bytes = sum(span.stored_bytes for each in wanted for span in self._downloaded(each))
        with Progress("verifying", sum(each.stored_bytes for each in blobs) + tiered_bytes, "bytes") as progress:
            await for_each(blobs, partial(read, self._archive), READS_IN_FLIGHT)
            for saved, span in ((each, span) for each in wanted for span in each.spans):
                archive = self._archive.of_cluster(span.cluster_id)
                extents, found = await archive.check_span(saved, span, await listing(archive))
                if (
                    self._is_shared
                ):  # every checkpoint needs the object, so a refusal would leave no way to restore
                    self._tier_damage += found
                elif found:
                    raise Damaged(
                        abridged(found), "put it back, or restore into a cluster that has the same --archive"
                    )
                else:
                    await for_each((each.blob for each in extents), partial(read, archive), READS_IN_FLIGHT)

    def _downloaded(self, saved: SavedPart) -> tuple[Span, ...]:
        return () if self._is_shared else saved.spans

    async def _batches(self, saved: SavedPart, offset: int) -> AsyncIterator[bytes]:
        for span in (each for each in self._downloaded(saved) if each.end > offset):
            for extent in await self._archive.extents(span, max(offset, saved.tier.start)):
                yield await self._archive.of_cluster(span.cluster_id).read(extent.blob)
        for extent in (each for each in saved.extents if each.end > offset):
            yield await self._archive.read(extent.blob)

    async def strings(self) -> AsyncIterator[Entry]:
        for saved in (each for each in self._index.values() if each.part.kind == "strings"):
            batches = (await self._archive.read(each.blob) for each in saved.extents)
            async for entry in string_entries(await self._archive.read_all(saved.state), batches):
                yield entry

    async def offsets(self) -> list[Entry]:
        ends = {key: saved.end for key, saved in self.partitions.items()}
        states = [await self._archive.read_all(e.state) for e in self._index.values() if e.part.kind == "offsets"]
        return [entry for state in states for entry in offset_entries(state, self.topics, ends)]

    def largest_page_bytes(self, section: Section) -> int:
        saved = self.partitions[section.name, section.partition]
        return max([*(e.size_bytes for e in saved.blobs()), *(e.largest_bytes for e in self._downloaded(saved))])

    def plan(self, section: Section) -> PrepareImport:
        saved = self.partitions[section.name, section.partition]
        sent = [(saved.tier.start, saved.tier.end)] if self._downloaded(saved) else []
        sent += [(each.first, each.end) for each in saved.extents]
        starts, ends = [0, *(end for _, end in sent)], [*(first for first, _ in sent), saved.end]
        gaps = [(first, end) for first, end in zip(starts, ends, strict=True) if first < end]
        gaps.sort(key=lambda gap: (gap[0] > 0, gap[0] - gap[1]))  # the first tells the partition to keep its tier
        export_id, size_bytes = f"{self.series}-{saved.part.group}", sum(each.size_bytes for each in saved.state)
        return PrepareImport(section.name, section.partition, export_id, size_bytes, gaps[:RANGES_MAX])

    async def pages(self, section: Section, plan: PrepareImport, offset: int) -> AsyncIterator[bytes]:
        """Yield the pages from `offset` on. They include the snapshot only if the plan has its size."""
        saved, is_queue = (
            self.partitions[section.name, section.partition],
            self.topics[section.name]["type"] == "queue",
        )
        snapshot = await self._archive.read_all(saved.state) if plan.snapshot_bytes else b""
        first = Page(PAGE_FORMAT, plan.export_id, is_queue, offset, [], len(snapshot), 0, b"")
        async for page in pages(first, self._batches(saved, offset), snapshot):
            yield page


Backup = DirectoryBackup | ArchivedBackup


def backup_id(cluster_id: str, number: int) -> str:
    """Return the 16 hexadecimal digits that identify a checkpoint in the cluster that it is restored to."""
    return f"{sha256(cluster_id.encode()).hexdigest()[:8]}{number:08x}"


def checkpoint_number(cluster_id: str, backup: str) -> int | None:
    return int(backup[8:16], 16) if backup[:8] == backup_id(cluster_id, 0)[:8] else None
