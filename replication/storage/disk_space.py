"""Free disk space monitoring, and a ballast file that is deleted to make space in an emergency."""

from __future__ import annotations

from typing import Literal

from replication.runtime.environment import DISK_FULL, Disk
from replication.storage.settings import StorageSettings

BALLAST = "ballast"
Pressure = Literal["none", "busy", "low", "critical"]
"""Disk pressure: "busy" if flushing lags, "low" to stop publishes, "critical" to allow only freeing space."""


class DiskSpace:
    """Tracks free disk space and the resulting pressure level. All methods block."""

    def __init__(self, disk: Disk, settings: StorageSettings) -> None:
        self._disk = disk
        self._ballast_bytes = settings.ballast_bytes
        self.low_bytes = settings.low_space_bytes
        """Free space under which the pressure is "low"."""
        self.critical_bytes = settings.critical_space_bytes
        """Free space under which the pressure is "critical"."""
        self._has_ballast = BALLAST in disk.list("")
        self.pressure: Pressure = "none"
        self.free_bytes = 0
        """Free space at the last `poll`."""

    def poll(self) -> None:
        """Measure free space and, if there is plenty, recreate the emergency reserve file. Raises OSError."""
        free_bytes = self.free_bytes = self._disk.free_bytes()
        if free_bytes < self.critical_bytes:
            self.pressure = "critical"
        elif free_bytes < self.low_bytes:
            self.pressure = "low"
        else:
            self.pressure = "none"
            wanted = self._ballast_bytes
            if wanted and not self._has_ballast and free_bytes > self.low_bytes + 2 * wanted:
                self._create_ballast(wanted)

    def release_ballast(self) -> bool:
        """Free space on a full disk by deleting the emergency reserve file. Return whether it existed."""
        self.pressure = "critical"
        if not self._has_ballast:
            return False
        self._has_ballast = False
        try:
            self._disk.unlink(BALLAST)
        except FileNotFoundError:
            return False  # another thread was faster
        return True

    def _create_ballast(self, size_bytes: int) -> None:
        try:
            self._disk.create(BALLAST, size_bytes).close()
            self._has_ballast = True
        except OSError as error:
            if error.errno not in DISK_FULL:
                raise
