"""Free disk space monitoring, and two files that hold space for an emergency.

The *ballast* is deleted when a running node needs room. The *start reserve* is deleted only by a start, which
needs room for a new WAL file. The start then creates it again from the unused end of the previous WAL file.

A node may need a snapshot to finish its start. So flushes and WAL rotations borrow from the start reserve, by
shortening it. They leave a part, which no other program can therefore take.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from typing import Literal

from replication.runtime.environment import DISK_FULL, Disk
from replication.storage.settings import StorageSettings

BALLAST = "ballast"
START_RESERVE = "start-reserve"
SMALL_FILES_BYTES = 16 * 1024
"""The room that the start reserve leaves for small files, such as the manifest and the ready file."""
START_RESERVE_KEPT_PERCENT = 6
"""The share of a whole start reserve that is never lent."""
WORKING_WAL_FILES = 3
"""The room that a node needs to rotate and flush its WAL and to compact a segment, in WAL files."""
Pressure = Literal["none", "busy", "low", "critical"]
"""Disk pressure: "busy" if flushing lags, "low" to stop publishes, "critical" to allow only freeing space."""


class DiskSpace:
    """Tracks free disk space and the resulting pressure level. All methods block, but no property does."""

    def __init__(self, disk: Disk, settings: StorageSettings) -> None:
        self._disk = disk
        self._settings = settings
        self.low_bytes = settings.low_space_bytes
        """Free space under which the pressure is "low"."""
        self.critical_bytes = settings.critical_space_bytes
        """Free space under which the pressure is "critical"."""
        files = disk.list("")
        self._has_ballast = BALLAST in files
        self._start_reserve_bytes = 0
        if START_RESERVE in files:
            with closing(disk.open(START_RESERVE)) as file:
                self._start_reserve_bytes = file.size()
        self.pressure: Pressure = "none"
        self.free_bytes = 0
        """Free space at the last `poll`."""
        self.wal_bytes: Callable[[], int] = lambda: 0
        """Returns how much the WAL has written."""
        self._polled_wal_bytes = 0

    @property
    def ballast_bytes(self) -> int:
        """The space that `release_ballast` would free."""
        return self._settings.ballast_bytes if self._has_ballast else 0

    @property
    def is_nearly_full(self) -> bool:
        """Whether only the node's working room is left, counting the WAL's writes since the last `poll`."""
        free_bytes = self.free_bytes - (self.wal_bytes() - self._polled_wal_bytes)
        working_bytes = WORKING_WAL_FILES * self._settings.wal_file_bytes
        return max(free_bytes, 0) < min(self.critical_bytes, working_bytes)

    def poll(self) -> None:
        """Measure free space and, if there is enough, recreate the reserve files. Raises OSError."""
        self._polled_wal_bytes = self.wal_bytes()
        free_bytes = self.free_bytes = self._disk.free_bytes()
        if free_bytes < self.critical_bytes:
            self.pressure = "critical"
        elif free_bytes < self.low_bytes:
            self.pressure = "low"
        else:
            self.pressure = "none"
        wanted = self._settings.ballast_bytes
        if wanted and not self._has_ballast and free_bytes > self.critical_bytes + 2 * wanted:
            self._has_ballast = self._create(BALLAST, wanted)
        if free_bytes > self._settings.wal_file_bytes:
            self.restore_start_reserve()

    def release_ballast(self) -> bool:
        """Free space on a full disk by deleting the ballast. Return whether it existed."""
        self.pressure = "critical"
        if not self._has_ballast:
            return False
        self._has_ballast = False
        try:
            self._disk.unlink(BALLAST)
        except FileNotFoundError:
            return False  # another thread was faster
        return True

    def release_start_reserve(self) -> None:
        if self._start_reserve_bytes:
            self._start_reserve_bytes = 0
            with suppress(FileNotFoundError):
                self._disk.unlink(START_RESERVE)

    def lend_start_reserve(self, size_bytes: int) -> None:
        """Free `size_bytes` of the start reserve, but at most half, until it is restored. Raises OSError."""
        kept_bytes = self._settings.start_reserve_bytes * START_RESERVE_KEPT_PERCENT // 100
        left_bytes = max(kept_bytes, self._start_reserve_bytes // 2, self._start_reserve_bytes - size_bytes)
        if left_bytes < self._start_reserve_bytes:
            self._start_reserve_bytes = left_bytes
            with suppress(FileNotFoundError), closing(self._disk.open(START_RESERVE)) as file:
                file.truncate(left_bytes)

    def restore_start_reserve(self) -> None:
        """Give the start reserve its full size, or else nearly all the free space. Raises OSError."""
        missing_bytes = self._settings.start_reserve_bytes - self._start_reserve_bytes
        if missing_bytes <= 0:
            return
        size_bytes = min(missing_bytes, self._disk.free_bytes() - SMALL_FILES_BYTES)
        if size_bytes <= 0:
            return
        if self._start_reserve_bytes:
            self._extend_start_reserve(size_bytes)
            return
        with suppress(FileNotFoundError):  # a crash may have left it empty
            self._disk.unlink(START_RESERVE)
        if self._create(START_RESERVE, size_bytes):
            self._start_reserve_bytes = size_bytes

    def _extend_start_reserve(self, size_bytes: int) -> None:
        """Append zeros. Creating the file anew would let another program take the room that it still has."""
        try:
            with closing(self._disk.open(START_RESERVE)) as file:
                try:
                    file.pwrite([bytes(size_bytes)], self._start_reserve_bytes)
                    file.sync()
                finally:
                    self._start_reserve_bytes = file.size()
        except FileNotFoundError:
            self._start_reserve_bytes = 0
        except OSError as error:
            if error.errno not in DISK_FULL:
                raise

    def _create(self, name: str, size_bytes: int) -> bool:
        """Create a reserve file, and return whether there was room for it."""
        try:
            self._disk.create(name, size_bytes).close()
        except OSError as error:
            if error.errno not in DISK_FULL:
                raise
            return False
        return True
