"""The replicated progress of an import into an empty partition (node/partition/backup/importer.py).

A restore imports a backup's batches, and then its snapshot in chunks. A standby cluster keeps the import open, and
follows one checkpoint of its source after another. It gets a snapshot only when it is promoted.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec.structs import astuple

from node.structures.paged_ranges import PagedRanges
from node.structures.ranges import Range
from plait.wire.backup.operations import Origin

_NOTHING = PagedRanges()
"""Shared by the partitions that import nothing, so `drop` never changes a set in place."""


class ImportProgress:
    """While an import is active, only this object tracks the log's batches. Clients see none of them."""

    __slots__ = ("chunks", "decoder", "dropped", "end", "export_id", "is_active", "origin", "snapshot_bytes")

    def __init__(self, export_id: str = "", snapshot_bytes: int = 0, *, is_active: bool = False) -> None:
        self.export_id = export_id
        """Identifies the saved partition that is imported. It is kept afterwards, to recognize a retry."""
        self.is_active = is_active
        self.origin: Origin | None = None
        """The source's checkpoint that the import has last followed, if known. It is kept after the import."""
        self.end = 0
        """During the import, the offset after the last imported batch. After it, the offset at which new publishes
        began, or 0 if there is no `origin`.
        """
        self.snapshot_bytes = snapshot_bytes
        """The size of the expected snapshot. It is 0 on a standby, until its promotion."""
        self.dropped = _NOTHING
        """The imported offsets that the snapshot will not need, so that storage need not keep them."""
        self.chunks: list[bytes] = []
        """The exported snapshot, as far as it has arrived."""
        self.decoder: Any = None
        """This replica's `SnapshotDecoder`, once all chunks have arrived. Not replicated."""

    @property
    def received_bytes(self) -> int:
        return sum(map(len, self.chunks))

    @property
    def has_snapshot(self) -> bool:
        return self.is_active and self.snapshot_bytes > 0 and self.received_bytes == self.snapshot_bytes

    @property
    def is_final(self) -> bool:
        """Whether the import is complete or expects a snapshot, so that it cannot follow another checkpoint."""
        if self.is_active:
            return self.snapshot_bytes > 0
        return bool(self.export_id)  # empty if the partition was never imported

    def drop(self, ranges: Sequence[Sequence[int]]) -> None:
        self.dropped = self.dropped.copy()
        self.dropped.add([(first, last) for first, last in ranges])

    def live_entries(self) -> Sequence[Range]:
        """Return the imported offsets that storage must keep."""
        return self.dropped.complement(0, self.end - 1) if self.is_active and self.end else []

    def finished(self, next_offset: int) -> ImportProgress:
        """Return what the partition remembers of a complete import."""
        progress = ImportProgress(self.export_id)
        if self.origin is not None:
            progress.origin = self.origin
            progress.end = next_offset
        return progress

    def snapshot(self) -> list[Any]:
        """Encode this object for the partition's own Raft snapshot, which is not the imported one in `chunks`."""
        if self.is_active:
            dropped = list(self.dropped) if self.origin is None else []  # otherwise `origin_snapshot` has them
            return [self.export_id, self.snapshot_bytes, self.end, list(self.chunks), *dropped]
        return [self.export_id] if self.export_id else []

    def origin_snapshot(self) -> list[Any]:
        """Encode the snapshot section that has the origin, and `dropped` in a compact form."""
        if self.origin is None:
            return []
        return [list(astuple(self.origin)), self.end, self.dropped.snapshot()]

    @classmethod
    def restored(cls, snapshot: Sequence[Any], origin_snapshot: Sequence[Any]) -> ImportProgress:
        if not snapshot:
            progress = cls()
        elif len(snapshot) == 1:  # a complete import
            progress = cls(export_id=snapshot[0])
        else:
            export_id, snapshot_bytes, end, chunks, *dropped_ranges = snapshot
            progress = cls(export_id, snapshot_bytes, is_active=True)
            progress.end = end
            progress.chunks = chunks
            progress.drop(dropped_ranges)
        if origin_snapshot:
            origin, progress.end, dropped = origin_snapshot
            progress.origin = Origin(*origin)
            progress.dropped = PagedRanges.restored(dropped)
        return progress
