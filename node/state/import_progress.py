"""The replicated progress of an import into an empty partition (node/partition/backup/importer.py)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from node.structures.ranges import Range, subtract


class ImportProgress:
    """While an import is active, the log's batches belong to it, and the rest of the state shows none of them."""

    __slots__ = ("chunks", "decoder", "dropped", "end", "export_id", "is_active", "snapshot_bytes")

    def __init__(self, export_id: str = "", snapshot_bytes: int = 0, *, is_active: bool = False) -> None:
        self.export_id = export_id
        """The export being imported. It is kept afterwards, so that a retry is recognized."""
        self.is_active = is_active
        self.end = 0
        """The offset after the last imported batch."""
        self.snapshot_bytes = snapshot_bytes
        """0 on a standby, until its promotion."""
        self.dropped: list[Range] = []
        """Offsets that the snapshot will not need."""
        self.chunks: list[bytes] = []
        """The exported snapshot, as far as it has arrived."""
        self.decoder: Any = None
        """This replica's `SnapshotDecoder`, once all chunks have arrived. Not replicated."""

    @property
    def received_bytes(self) -> int:
        return sum(map(len, self.chunks))

    @property
    def has_snapshot(self) -> bool:
        return self.is_active and 0 < self.received_bytes == self.snapshot_bytes

    def live_entries(self) -> list[Range]:
        return subtract([(0, self.end - 1)], self.dropped)

    def snapshot(self) -> list[Any]:
        if self.is_active:
            return [self.export_id, self.snapshot_bytes, self.end, list(self.chunks), *self.dropped]
        return [self.export_id] if self.export_id else []

    @classmethod
    def restored(cls, snapshot: Sequence[Any]) -> ImportProgress:
        progress = cls(*snapshot[:2], is_active=len(snapshot) > 1)
        if progress.is_active:
            progress.end, progress.chunks = snapshot[2:4]
            progress.dropped = [(first, last) for first, last in snapshot[4:]]
        return progress
