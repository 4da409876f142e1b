"""Tracks unreadable segment and snapshot files until no log depends on them.

A file with an unreadable directory marks groups as damaged at every start. Once all of those groups are durably
repaired, the file is renamed, so recovery ignores it but an operator can still inspect it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec import Struct

from replication.runtime.environment import Disk
from replication.storage.log import GroupLog
from replication.storage.recovery import DAMAGED_SUFFIX
from replication.storage.snapshots import SnapshotFiles


class UnreadableFile(Struct):
    """An unreadable file and the groups that may have data in it."""

    name: str
    groups: dict[int, None]
    snapshot: int = 0
    """The snapshot file number, or 0 for a segment file."""
    segment: int = 0
    """The segment file number, or 0 for a snapshot file."""


class Quarantine:
    def __init__(self, snapshot_files: SnapshotFiles) -> None:
        self._snapshot_files = snapshot_files
        self._since = 0
        self.files: list[UnreadableFile] = []

    def register(
        self, segments: Mapping[int, str], snapshots: Mapping[int, str], logs: Iterable[GroupLog]
    ) -> None:
        """Register the unreadable files found by recovery and determine which logs they affect."""
        self._since = self._snapshot_files.flushed_through
        self.files = [UnreadableFile(name, {}, segment=number) for number, name in segments.items()]
        self.files += [UnreadableFile(name, {}, number) for number, name in snapshots.items()]
        by_name = {file.name: file for file in self.files}
        for log in logs:
            for damage in log.damages:
                if damage.file in by_name:
                    by_name[damage.file].groups[log.group] = None

    def unneeded(self, logs: Mapping[int, GroupLog]) -> list[UnreadableFile]:
        """Return the unreadable files that none of `logs` depends on any more."""
        return [file for file in self.files if not self._needed(file, logs)]

    def _needed(self, file: UnreadableFile, logs: Mapping[int, GroupLog]) -> bool:
        if file.snapshot and file.snapshot >= self._snapshot_files.flushed_through:
            return True  # the file's number still records how much of the WAL was flushed
        return any(self._needs(logs.get(group), file) for group in file.groups)

    def _needs(self, log: GroupLog | None, file: UnreadableFile) -> bool:
        if log is None:
            return False
        row = log.snapshot_row
        if row is None or row.number <= self._since:
            return True  # the repair is not durable yet
        return any(damage.file == file.name for damage in (*log.damages, *row.damages))

    def set_aside(self, disk: Disk, files: Iterable[UnreadableFile]) -> None:
        """Rename files so that recovery ignores them (blocking). Raises OSError."""
        for file in files:
            disk.rename(file.name, file.name + DAMAGED_SUFFIX)
            disk.sync_folder(file.name.rpartition("/")[0])

    def forget(self, files: Iterable[UnreadableFile]) -> None:
        """Stop tracking files that have been renamed."""
        for file in files:
            self.files.remove(file)
            if file.snapshot:
                self._snapshot_files.unreadable.pop(file.snapshot, None)
                self._snapshot_files.unregister([file.snapshot])
