"""What a restore reads: a backup directory, or a checkpoint of an archive.

A checkpoint has a part for each saved Raft group, with the blobs of its snapshot (`state`) and its extents.

The manifest has a *section* for each partition. A restore *imports* the partition by sending its message batches
and then its snapshot, one *page* per request.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Container, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from msgspec import DecodeError, msgpack

from plait.common.progress import Progress
from plait.common.times import format_time
from plait.tools.backup.archive.errors import BackupInvalid, Damaged, abridged
from plait.tools.backup.archive.format import DEFINITIONS_GROUP, Checkpoint, Index, SavedPart
from plait.tools.backup.archive.reader import Archive
from plait.tools.backup.directory.files import (
    DEFINITIONS,
    OFFSETS,
    Manifest,
    Section,
    decode_entries,
    read_entries,
    read_pages,
    verify,
)
from plait.tools.backup.directory.parts import offset_entries, pages, string_entries
from plait.tools.backup.restore.blobs import find_tier_damage, read_in_order, verify_blobs
from plait.tools.backup.restore.markers import backup_id
from plait.wire.backup.entries import Entry, OffsetsEntry, QueueEntry, StringEntry, topics_of
from plait.wire.backup.operations import RANGES_MAX, Cluster, FindUnreadable, Origin, PrepareImport
from plait.wire.backup.pages import PAGE_FORMAT, PartitionPage
from plait.wire.backup.tiers import Blob, Span

Held = Mapping[tuple[str, int], int]
"""Maps (name, partition) to the offset below which the cluster already has the batches."""
COUNTED_AS = {"messages": "message", "strings": "string", "offsets": "offsets"}
"""The key in a manifest's counts for each kind of part."""


class DirectoryBackup:
    """Has the methods of `ArchivedBackup` that a restore needs. They are documented there."""

    def __init__(self, directory: Path) -> None:
        """Verify the backup. Raises BackupInvalid or OSError."""
        self._directory = directory
        self.manifest = verify(directory)
        entries = read_entries(directory, DEFINITIONS)
        self.definitions: list[Entry] = [entry for entry in entries if not isinstance(entry, StringEntry)]
        self.topics = topics_of(self.definitions)
        self.series = self.manifest.id
        self.origin = Origin(self.manifest.id, number=0, time_ms=0)

    async def share_tiers(self, cluster: Cluster) -> None:
        """Do nothing, because a directory has its own copy of every tiered record."""

    async def has_lost_tiers(self, sections: Sequence[Section]) -> bool:
        return False

    def warnings(self, cluster_id: str, names: Container[str]) -> list[str]:
        return []

    async def verify(self, names: Container[str] | None = None) -> None:
        """Do nothing, because the constructor has verified the whole directory."""

    async def strings(self) -> AsyncIterator[StringEntry]:
        for entry in read_entries(self._directory, DEFINITIONS):
            if isinstance(entry, StringEntry):
                yield entry

    async def offsets(self) -> list[OffsetsEntry]:
        # A partition that was unavailable during the backup starts again at offset 0, and so must its groups. With
        # their old offset, or with no offset at all, they could skip new records.
        restarting = {(omitted.name, omitted.partition) for omitted in self.manifest.omitted}
        entries = [entry for entry in read_entries(self._directory, OFFSETS) if isinstance(entry, OffsetsEntry)]
        for entry in entries:
            for row, (partition, *_) in enumerate(entry.offsets):
                if (entry.topic, partition) in restarting:
                    entry.offsets[row] = (partition, 0, -1, "")  # offset 0, without leader epoch or metadata
        return entries

    def largest_page_bytes(self, section: Section) -> int:
        return max(map(len, read_pages(self._directory, section)))

    def plan(self, section: Section) -> PrepareImport:
        first = next(read_pages(self._directory, section), b"")
        try:
            page = msgpack.decode(first, type=PartitionPage)
        except (DecodeError, TypeError) as error:
            raise BackupInvalid(f"{section.name!r} has an invalid page ({error}); use another backup") from None
        return PrepareImport(
            section.name, section.partition, page.export_id, page.snapshot_bytes, dropped=[], origin=self.origin
        )

    async def pages(self, section: Section, plan: PrepareImport, offset: int) -> AsyncIterator[bytes]:
        """Yield all pages. The partition ignores those that it has."""
        for page in read_pages(self._directory, section):
            yield page


class ArchivedBackup:
    """One checkpoint. Its methods raise StoreFailed, or Damaged with the name of the object."""

    def __init__(
        self, archive: Archive, checkpoint: Checkpoint, index: Index, definitions: list[Entry], request: str
    ) -> None:
        self._archive = archive
        self._parts = list(index.values())
        self._tiers_stay_in_archive = False
        """Whether the tiered records stay in the archive, instead of being copied to the nodes."""
        self._tier_damage: list[str] = []
        self.checkpoint = checkpoint
        self.definitions = definitions
        self.topics = topics_of(definitions)
        self.series = backup_id(checkpoint.cluster_id, checkpoint.series)
        """The id of the full copy that the checkpoint builds on.

        The offsets of two checkpoints are comparable only if they have the same series.
        """
        self.origin = Origin(checkpoint.archive_id, checkpoint.number, checkpoint.time_ms, request)
        self.partitions = {(saved.part.name, saved.part.partition): saved for saved in self._of_kind("messages")}
        self.manifest = _manifest(checkpoint, self._parts, definitions)

    @classmethod
    async def open(cls, archive: Archive, checkpoint: Checkpoint, request: str = "") -> ArchivedBackup:
        """Read the index and the definitions. `request` records how the operator chose the checkpoint."""
        archive.cluster_id = checkpoint.cluster_id  # the folder's name need not be the id if it was copied
        index = await archive.index(checkpoint)
        chunks = await archive.read_many(index[DEFINITIONS_GROUP].state)
        return cls(archive, checkpoint, index, decode_entries(b"".join(chunks)), request)

    async def share_tiers(self, cluster: Cluster, *, needs_proof: bool = False) -> None:
        """Decide whether the tiered records stay in the archive: they do if the nodes can read them there.

        As a test, the nodes read one intact span from each cluster's folder in the archive. A folder with no
        intact span cannot be tested. It counts as readable, unless `needs_proof` is set.
        """
        spans = [span for saved in self._parts for span in saved.spans]
        samples: dict[str, Span] = {}  # one intact span from each cluster's folder
        for span in spans:
            with suppress(Damaged):
                if span.cluster_id not in samples and await self._archive.extents(span, start=0):
                    samples[span.cluster_id] = span
        read_errors = [await cluster.run(FindUnreadable(span)) for span in samples.values()]
        has_tested_all_folders = all(span.cluster_id in samples for span in spans)
        lacks_proof = needs_proof and not has_tested_all_folders
        self._tiers_stay_in_archive = not any(read_errors) and not lacks_proof

    async def has_lost_tiers(self, sections: Sequence[Section]) -> bool:
        """Return whether records that stay in the archive may be deleted, because the checkpoint has expired."""
        has_tiers = any(self._saved(section).spans for section in sections)
        return self._tiers_stay_in_archive and has_tiers and await self.has_expired()

    async def has_expired(self) -> bool:
        return await self._archive.has_expired(self.checkpoint.number)

    def warnings(self, cluster_id: str, names: Container[str]) -> list[str]:
        """Describe how the named topics depend on the archive after their restore into a cluster."""
        if not self._tiers_stay_in_archive:
            return []
        warnings = [f"{finding}; reading those records fails until it is back" for finding in self._tier_damage]
        source_ids = {span.cluster_id for saved in self._parts if saved.part.name in names for span in saved.spans}
        for source in sorted(source_ids - {cluster_id}):
            warnings.append(
                f"keep {self._archive.of_cluster(source).url}: it has the only copy of the tiered records, until "
                "this cluster's archiver has copied them"
            )
        return warnings

    def unreadable_tiers(self, tiered: set[str]) -> list[str]:
        """Return a warning if the nodes can no longer read the archive.

        `tiered` names the topics whose old records an earlier run of this restore has left in the archive.
        """
        if self._tiers_stay_in_archive or not tiered:
            return []
        return [
            f"the tiered records of {abridged(sorted(tiered))} are only in the archive, where not every node can "
            "read them now; check the nodes' --archive"
        ]

    async def verify(self, names: Container[str] | None = None, held: Held | None = None) -> None:
        """Read everything, or what the named queues and topics need, except for the batches in `held`."""
        parts = self._parts
        if names is not None:
            parts = [saved for saved in parts if saved.part.name in names or saved.part.kind == "offsets"]
        starts = [(saved, _start_of(saved, held or {})) for saved in parts]  # (part, first needed offset)
        await self._check_tiers(starts)
        blobs = [blob for saved, start in starts for blob in _untiered_blobs(saved, start)]
        spans = [(span, start) for saved, start in starts for span in self._spans_to_download(saved, start)]
        total_bytes = sum(blob.stored_bytes for blob in blobs) + sum(span.stored_bytes for span, _ in spans)
        with Progress("verifying", total_bytes, "bytes") as progress:
            await verify_blobs(self._archive, blobs, progress)
            for span, start in spans:
                tiered = [extent.blob for extent in await self._archive.extents(span, start)]
                await verify_blobs(self._archive.of_cluster(span.cluster_id), tiered, progress)

    async def check_arrived(self, held: Held, before: ArchivedBackup | None) -> None:
        """Raise Damaged for a missing or truncated object, going by the store's listing.

        `before` is an earlier checkpoint that has passed this check, so its blobs are skipped.
        """
        starts = [(saved, _start_of(saved, held)) for saved in self._parts]
        known = {blob for saved in before._parts for blob in saved.blobs()} if before else set()
        blobs = []
        for saved, start in starts:
            blobs += [blob for blob in _untiered_blobs(saved, start) if blob not in known]
        damage = await self._archive.find_damage(blobs)
        if damage:
            raise next(iter(damage.values()))
        if not self._tiers_stay_in_archive:
            await self._check_tiers(starts)

    async def strings(self) -> AsyncIterator[StringEntry]:
        for saved in self._of_kind("strings"):
            batches = read_in_order(self._archive, [extent.blob for extent in saved.extents])
            async for entry in string_entries(await self.state_of(saved), batches):
                yield entry

    async def offsets(self) -> list[OffsetsEntry]:
        ends = {key: saved.end for key, saved in self.partitions.items()}
        entries: list[OffsetsEntry] = []
        for saved in self._of_kind("offsets"):
            entries += offset_entries(await self.state_of(saved), self.topics, ends)
        return entries

    async def state_of(self, saved: SavedPart) -> bytes:
        return b"".join(await self._archive.read_many(saved.state))

    def largest_page_bytes(self, section: Section) -> int:
        saved = self._saved(section)
        sizes = [blob.size_bytes for blob in saved.blobs()]
        sizes += [span.largest_bytes for span in self._spans_to_download(saved)]
        return max(sizes)

    def export_id(self, saved: SavedPart) -> str:
        """Return the id of a partition's import. It stays the same for checkpoints that build on one full copy."""
        return f"{self.series}-{saved.part.group}"

    def plan(self, section: Section) -> PrepareImport:
        """Return the operation that begins or continues the import of a partition."""
        saved = self._saved(section)
        to_send = [(extent.first, extent.end) for extent in saved.extents]
        if self._spans_to_download(saved):
            to_send.insert(0, (saved.tier.start, saved.tier.end))
        snapshot_bytes = sum(blob.size_bytes for blob in saved.state)
        gaps = _gaps(to_send, saved.end)  # tells the partition for which offsets no batches will come
        return PrepareImport(
            section.name, section.partition, self.export_id(saved), snapshot_bytes, gaps, self.origin
        )

    async def pages(self, section: Section, plan: PrepareImport, offset: int) -> AsyncIterator[bytes]:
        """Yield the pages from `offset` on. They include the snapshot only if the plan has its size."""
        saved = self._saved(section)
        is_queue = isinstance(self.topics[section.name], QueueEntry)
        snapshot = await self.state_of(saved) if plan.snapshot_bytes else b""
        assert len(snapshot) == plan.snapshot_bytes
        first = PartitionPage(
            format=PAGE_FORMAT,
            export_id=plan.export_id,
            is_queue=is_queue,
            previous_end=offset,
            batches=[],
            snapshot_bytes=len(snapshot),
            chunk_position=0,
            chunk=b"",
        )
        # This calls the module-level `pages`, which fills copies of `first` with the batches and the snapshot.
        async for page in pages(first, self._batches(saved, offset), snapshot):
            yield page

    async def _batches(self, saved: SavedPart, offset: int) -> AsyncIterator[bytes]:
        for span in self._spans_to_download(saved, offset):
            extents = await self._archive.extents(span, max(offset, saved.tier.start))
            source = self._archive.of_cluster(span.cluster_id)
            async for data in read_in_order(source, [extent.blob for extent in extents]):
                yield data
        blobs = [extent.blob for extent in saved.extents if extent.end > offset]
        async for data in read_in_order(self._archive, blobs):
            yield data

    async def _check_tiers(self, starts: list[tuple[SavedPart, int]]) -> None:
        """Look for damage in the tiers. `starts` pairs each part with the first offset that is needed."""
        findings = await find_tier_damage(self._archive, starts)
        if self._tiers_stay_in_archive:
            # Only warn. The other checkpoints refer to the same damaged objects, so an error would leave no way to
            # restore the intact records.
            self._tier_damage = findings
        elif findings:
            raise Damaged(
                abridged(findings),
                "put it back, or restore only the other records, into a cluster that has the same --archive",
            )

    def _spans_to_download(self, saved: SavedPart, start: int = 0) -> list[Span]:
        """Return the spans from `start` on whose records the restore copies to the nodes."""
        if self._tiers_stay_in_archive:
            return []
        return [span for span in saved.spans if span.end > start]

    def _of_kind(self, kind: str) -> list[SavedPart]:
        return [saved for saved in self._parts if saved.part.kind == kind]

    def _saved(self, section: Section) -> SavedPart:
        return self.partitions[section.name, section.partition]


Backup = DirectoryBackup | ArchivedBackup


def _start_of(saved: SavedPart, held: Held) -> int:
    """Return the first offset that the cluster may lack."""
    start = held.get((saved.part.name, saved.part.partition), 0)
    return max(start, saved.tier.start) if saved.spans else start


def _untiered_blobs(saved: SavedPart, start: int) -> list[Blob]:
    return saved.state + [extent.blob for extent in saved.extents if extent.end > start]


def _gaps(sent: list[tuple[int, int]], end: int) -> list[tuple[int, int]]:
    """Return the (first, end) ranges of offsets below `end` that `sent` does not cover.

    A request has room for only RANGES_MAX ranges, so only the largest gaps are returned. The first gap is always
    among them, because it may be the tier that stays in the archive.
    """

    def length(gap: tuple[int, int]) -> int:
        gap_first, gap_end = gap
        return gap_end - gap_first

    gaps = []
    position = 0
    for sent_first, sent_end in [*sent, (end, end)]:  # the empty range closes the last gap
        if position < sent_first:
            gaps.append((position, sent_first))
        position = max(position, sent_end)
    largest = sorted(gaps[1:], key=length, reverse=True)
    return gaps[:1] + largest[: RANGES_MAX - 1]


def _manifest(checkpoint: Checkpoint, parts: list[SavedPart], definitions: list[Entry]) -> Manifest:
    """Describe a checkpoint like a backup directory."""
    counts = Counter({"message": 0})  # this count is listed even if there are no messages
    counts.update(entry.type for entry in definitions)
    sections = []
    for saved in parts:
        if saved.count and saved.part.kind in COUNTED_AS:
            counts[COUNTED_AS[saved.part.kind]] += saved.count
        if saved.part.kind == "messages":
            size_bytes = sum(blob.size_bytes for blob in saved.blobs())
            # A span's uncompressed size is not recorded. Estimate it by its compressed size, or by the
            # uncompressed size of its largest extent if that is more.
            size_bytes += sum(max(span.stored_bytes, span.largest_bytes) for span in saved.spans)
            sections.append(
                Section(
                    saved.part.name,
                    saved.part.partition,
                    start_bytes=0,
                    size_bytes=size_bytes,
                    messages=saved.count,
                )
            )
    return Manifest(
        format=checkpoint.format,
        id=backup_id(checkpoint.cluster_id, checkpoint.number),
        plait_version=checkpoint.plait_version,
        cluster_id=checkpoint.cluster_id,
        started=format_time(checkpoint.time_ms),
        finished=format_time(checkpoint.time_ms),
        counts=counts,
        partitions=sections,
        omitted=checkpoint.omitted,
    )
