"""Gives a host's disk a sync latency and a bandwidth, whichever broker runs on it.

A sync waits until the disk has taken all that the process wrote before it, and then for the latency. So a process
that never syncs is never slowed. A cgroup's throttle would not do, because it cannot add latency.
"""

from __future__ import annotations

import ctypes
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.chaos.cloud.c_programs import compiled, shared
from tests.chaos.cloud.profiles import Profile


class _Shared(ctypes.Structure):
    _fields_ = (("sync_ns", ctypes.c_int64), ("bytes_per_s", ctypes.c_int64), ("idle_at_ns", ctypes.c_int64))


class DiskSpeed:
    def __init__(self, folder: Path, profile: Profile) -> None:
        library = compiled("disk_speed", folder, "-shared", "-fPIC", "-pthread")
        self._shared, file = shared(_Shared)
        self._shared.sync_ns = round(profile.sync_ms * 1e6)
        self._shared.bytes_per_s = round(profile.disk_mb_per_s * 1e6)
        self.variables = {"LD_PRELOAD": str(library), "DISK_SPEED_FILE": file}
        """The environment of the processes that use this disk."""

    @contextmanager
    def capped(self, mb_per_s: float) -> Iterator[None]:
        usual = self._shared.bytes_per_s
        self._shared.bytes_per_s = round(mb_per_s * 1e6)
        try:
            yield
        finally:
            self._shared.bytes_per_s = usual
            self._shared.idle_at_ns = 0
