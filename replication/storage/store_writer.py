"""Write a new data directory from snapshots and the entries that they still need, as one completed flush."""

from __future__ import annotations

from collections.abc import Sequence

from replication.machine.interface import Entry
from replication.runtime.environment import Environment
from replication.storage import segments, snapshots
from replication.storage.segment_files import SegmentFiles
from replication.storage.segment_writer import NewSegment
from replication.storage.settings import MEBIBYTE, StorageSettings
from replication.storage.snapshots import SnapshotFiles, SnapshotRow
from replication.storage.store import Store
from replication.storage.wal_format import HardState

FLUSH = 1
"""Number of the snapshot file, and origin of every segment."""
_SETTINGS = StorageSettings(wal_file_bytes=MEBIBYTE, ballast_bytes=0, start_reserve_bytes=0)
SEGMENT_BYTES = 32 * MEBIBYTE
"""Size at which the next segment file begins."""


class StoreWriter:
    """Fills an empty directory. Every method blocks and may raise OSError."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._files = SegmentFiles(environment)
        self._segment = self._new_segment()
        self._rows: list[tuple[SnapshotRow, bytes]] = []
        for folder in (segments.FOLDER, snapshots.FOLDER):
            environment.disk.make_folder(folder)

    async def add_entries(self, group: int, entries: Sequence[Entry]) -> None:
        """Add entries that the group's snapshot covers. Calls for one group are consecutive and in index order."""
        self._segment.add(group, FLUSH, entries, sequence=self._segment.number)
        if self._segment.size_bytes >= SEGMENT_BYTES:
            await self._segment.commit([])
            self._segment = self._new_segment()

    def add_snapshot(self, group: int, index: int, term: int, last_offset: int, state: bytes) -> None:
        row = SnapshotRow(group, HardState(term, 0), False, True, index, term, last_offset, index, term)
        self._rows.append((row, state))

    async def finish(self) -> None:
        """Make the directory durable, and open it once to write its manifest. Raises StorageFailed."""
        environment = self._environment
        await self._segment.commit([])
        SnapshotFiles(environment).write(FLUSH, environment.random.getrandbits(64), self._rows)
        store = await Store.open(environment, _SETTINGS)
        environment.tasks.spawn("storage", store.run)
        await store.flush()
        await store.close()

    def _new_segment(self) -> NewSegment:
        return NewSegment(self._environment, _SETTINGS, self._files, "flush")
