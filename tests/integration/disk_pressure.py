"""Node environments in which a test controls disk space, sync latency and memory pressure."""

from __future__ import annotations

from dataclasses import replace
from threading import Event

from replication.runtime.environment import Environment, Memory
from replication.runtime.real import RealDisk, RealFile
from replication.storage.store import StorageSettings

MEBIBYTE = 1 << 20
PLENTY = 1 << 40
LOW = 200 * MEBIBYTE
"""Free bytes of a disk that is nearly full."""
CRITICAL = 50 * MEBIBYTE
"""Free bytes of a critically full disk."""
FAST_SPACE_CHECKS = StorageSettings(janitor_interval_ms=20)
"""Storage settings that detect low space immediately."""


class Machine:
    """The resources of one node."""

    def __init__(self) -> None:
        self.free_bytes = PLENTY
        """Upper bound on the free space that the node sees."""
        self.memory = Memory(0, 0)
        self.disk_goes = Event()
        """Syncs block while this is cleared."""
        self.disk_goes.set()

    def has(self, environment: Environment) -> Environment:
        """Return an environment that uses these resources."""
        disk = environment.disk
        assert isinstance(disk, RealDisk)
        return replace(environment, disk=_Disk(disk.root, self), memory=lambda: self.memory)


class Machines:
    """The resources of a cluster, by node."""

    def __init__(self) -> None:
        self._machines: dict[int, Machine] = {}

    def __getitem__(self, node_id: int) -> Machine:
        return self._machines.setdefault(node_id, Machine())

    def adjust(self, node_id: int, environment: Environment) -> Environment:
        """See Cluster.adjust."""
        return self[node_id].has(environment)

    def mend(self) -> None:
        """Unblock all syncs, so that waiting threads do not hang the test."""
        for machine in self._machines.values():
            machine.disk_goes.set()


class _File(RealFile):
    __slots__ = ("machine",)

    machine: Machine

    def sync(self) -> None:
        self.machine.disk_goes.wait()
        super().sync()


class _Disk(RealDisk):
    def __init__(self, root: str, machine: Machine) -> None:
        super().__init__(root)
        self._machine = machine

    def create(self, name: str, size_bytes: int = 0) -> RealFile:
        return self._slow(super().create(name, size_bytes))

    def open(self, name: str) -> RealFile:
        return self._slow(super().open(name))

    def free_bytes(self) -> int:
        return min(super().free_bytes(), self._machine.free_bytes)

    def _slow(self, file: RealFile) -> RealFile:
        slow = _File(file._descriptor)
        slow.machine = self._machine
        return slow
