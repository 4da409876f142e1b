"""An in-memory `environment.Disk` with realistic failures.

Each call is one operation and may hit a fault (faults.py). Writes are volatile until the file is synced, and new
names until the directory is. `crash()` returns the disk that the next process finds (crash.py), and `copy()`
allows crashing the same state in several ways.
"""

from __future__ import annotations

import errno
import hashlib
from collections.abc import Callable, Sequence
from random import Random
from typing import NoReturn

from replication.runtime.environment import Buffer, FileStamp
from tests.sim.crash import SECTOR_BYTES, NameChange, Names, Survival, cut_power, settle_some
from tests.sim.faults import Fault, FaultKind, Faults, Operation, OperationKind, PlannedFaults
from tests.sim.pages import Inode

CAPACITY_BYTES = 1 << 40
"""Default capacity of a simulated disk."""


class CrashHere(BaseException):
    """Power failed or the process was killed. No `except Exception` in the code under test may catch it."""


class SimFile:
    """An open file of a SimDisk."""

    __slots__ = ("_closed", "_disk", "_inode", "_name")

    def __init__(self, disk: SimDisk, name: str, inode: Inode) -> None:
        self._disk = disk
        self._name = name
        self._inode = inode
        self._closed = False

    def pread(self, size_bytes: int, position: int) -> bytes:
        """See environment.File. Raises OSError(EIO) where a sector cannot be read."""
        self._check_open()
        self._disk.begin(OperationKind.READ, self._name, position, size_bytes)
        if self._inode.fails_reading(size_bytes, position):
            raise OSError(errno.EIO, "unreadable sector", self._name)
        return self._inode.seen.read(size_bytes, position)

    def pread_cached(self, size_bytes: int, position: int) -> bytes:
        """See environment.File. About a third of all reads miss the cache."""
        self._check_open()
        if position % 3 == 1 or self._inode.fails_reading(size_bytes, position):
            raise BlockingIOError
        return self._inode.seen.read(size_bytes, position)

    def pwrite(self, parts: Sequence[Buffer], position: int) -> None:
        """See environment.File."""
        self._check_open()
        self._disk.write(self._name, self._inode, b"".join(parts), position)

    def bypass_cache(self) -> None:
        """See environment.File. Writes stay as volatile as before."""

    def sync(self) -> None:
        """See environment.File. After a failure the next sync succeeds, but the dropped writes stay lost."""
        self._check_open()
        self._disk.sync(self._name, self._inode)

    def truncate(self, size_bytes: int) -> None:
        """See environment.File."""
        self._check_open()
        self._disk.truncate(self._name, self._inode, size_bytes)

    def size(self) -> int:
        """See environment.File."""
        self._check_open()
        return self._inode.seen.size

    def close(self) -> None:
        """See environment.File. Closing twice is an error of the caller."""
        self._check_open()
        self._closed = True

    def _check_open(self) -> None:
        if self._disk.dead:
            raise CrashHere
        if self._closed:
            raise OSError(errno.EBADF, "the file is closed", self._name)


class SimDisk:
    """One data directory on a drive that can lose, tear, reorder, corrupt and reject writes."""

    def __init__(
        self,
        random: Random,
        *,
        faults: Faults | None = None,
        sector_bytes: int = SECTOR_BYTES[0],
        capacity_bytes: int = CAPACITY_BYTES,
        traced: bool = True,
    ) -> None:
        """`traced`: every operation goes into the digest."""
        self.random = random
        self.faults: Faults = faults or PlannedFaults()
        self.sector_bytes = sector_bytes
        self.capacity_bytes = capacity_bytes
        self.dead = False
        """True after a crash. Any further use of this disk or its files raises CrashHere."""
        self.operations = 0
        """Number of operations since the last crash."""
        self.struck: list[tuple[Operation, Fault]] = []
        """The faults that happened."""
        self.before: Callable[[Operation], None] = lambda _: None
        """Called before each operation: to take a `copy()` there, or to crash."""
        self.latency_ns: Callable[[Operation], int] = lambda _: 0
        """Latency of an operation. Simulated threads collect it with `take_cost_ns()`."""
        self.bytes_per_s = 0
        """The write bandwidth, which all simulated threads share. 0 means no cap."""
        self.full_errno = errno.ENOSPC
        """The error when `capacity_bytes` is reached."""
        self.hung = False
        """While set, a simulated thread that has changed or synced anything does not return."""
        self.changes = 0
        self._cost_ns = 0
        self._new_bytes = 0
        self._idle_at_ns = 0
        self._syncs: dict[int, int] = {}  # by inode, counted from its first lost or misdirected write
        self._astray: list[tuple[Inode, int, bytes, int]] = []  # (inode, position, data, its syncs then)
        self._seen = Names()
        self._kept = Names()
        self._changes: list[NameChange] = []
        self._sequence = 0
        self._inodes = 0
        self._locked: dict[str, None] = {}
        self._trace = hashlib.sha256()
        self._traced = traced

    # ---- environment.Disk

    def create(self, name: str, size_bytes: int = 0) -> SimFile:
        """See environment.Disk."""
        fault = self.begin(OperationKind.CREATE, name, 0, size_bytes)
        if name in self._seen.files:
            raise FileExistsError(errno.EEXIST, "exists", name)
        self._need_folder(name)
        if (fault is not None and fault.kind is FaultKind.NO_SPACE) or size_bytes > self._room():
            raise OSError(self.full_errno, "no space left", name)
        self._inodes += 1
        inode = Inode(self._inodes)
        self._change(NameChange(self._next(), _folder_of(name), name, inode))
        if size_bytes:
            inode.resize(self._next(), size_bytes)
        self._end(fault)
        return SimFile(self, name, inode)

    def open(self, name: str) -> SimFile:
        """See environment.Disk."""
        self.begin(OperationKind.OPEN, name)
        return SimFile(self, name, self._find(name))

    def list(self, folder: str) -> list[str]:
        """See environment.Disk."""
        self.begin(OperationKind.LIST, folder)
        return sorted(name.rpartition("/")[2] for name in self._seen.files if _folder_of(name) == folder)

    def make_folder(self, folder: str) -> bool:
        """See environment.Disk. The folder is durable once its parent is synced."""
        fault = self.begin(OperationKind.MAKE_FOLDER, folder)
        is_new = folder not in self._seen.folders
        parts = folder.split("/") if folder else []
        for depth in range(1, len(parts) + 1):
            path = "/".join(parts[:depth])
            if path not in self._seen.folders:
                self._change(NameChange(self._next(), _folder_of(path), path, None, makes_folder=True))
        self._end(fault)
        return is_new

    def link(self, source: str, target: str) -> None:
        """See environment.Disk."""
        fault = self.begin(OperationKind.CREATE, target)
        if target in self._seen.files:
            raise FileExistsError(errno.EEXIST, "exists", target)
        self._need_folder(target)
        self._change(NameChange(self._next(), _folder_of(target), target, self._find(source)))
        self._end(fault)

    def rename(self, source: str, target: str) -> None:
        """See environment.Disk."""
        fault = self.begin(OperationKind.RENAME, target)
        is_folder = source in self._seen.folders
        assert not is_folder or all(_folder_of(name) != source for name in self._seen.files), "folder not empty"
        inode = None if is_folder else self._find(source)
        self._need_folder(target)
        self._change(NameChange(self._next(), _folder_of(target), target, inode, source, is_folder))
        self._end(fault)

    def unlink(self, name: str) -> None:
        """See environment.Disk."""
        fault = self.begin(OperationKind.UNLINK, name)
        self._find(name)
        self._change(NameChange(self._next(), _folder_of(name), name, None))
        self._end(fault)

    def sync_folder(self, folder: str) -> None:
        """See environment.Disk. After a failure, the unsynced names are lost at the next crash."""
        fault = self.begin(OperationKind.SYNC_FOLDER, folder)
        if folder not in self._seen.folders:
            raise FileNotFoundError(errno.ENOENT, "no such folder", folder)
        mine = [change for change in self._changes if change.folder == folder]
        part = fault is not None and fault.kind in (FaultKind.IO_ERROR, FaultKind.CRASH_DURING)
        for change in mine[: self.random.randrange(len(mine) + 1)] if part else mine:
            self._kept.apply(change)
        self._changes = [change for change in self._changes if change.folder != folder]
        if fault is not None and fault.kind is FaultKind.IO_ERROR:
            raise OSError(errno.EIO, "folder sync failed", folder)
        self._end(fault)

    def sync_parents(self) -> None:
        """See environment.Disk. The simulated directory is the root of its drive."""

    def free_bytes(self) -> int:
        """See environment.Disk."""
        return max(self._room(), 0)

    def stamp(self, name: str) -> FileStamp:
        """See environment.Disk. Not an operation. `copy()` keeps the stamps, as a block-level snapshot does."""
        number = self._find(name).number
        return FileStamp(number, born_ns=number, changed_ns=number)

    def lock(self, name: str) -> None:
        """See environment.Disk. Process exit also releases the lock."""
        self.begin(OperationKind.LOCK, name)
        if name in self._locked:
            raise BlockingIOError(errno.EWOULDBLOCK, "locked by another process", name)
        if name not in self._seen.files:
            self._inodes += 1
            self._change(NameChange(self._next(), _folder_of(name), name, Inode(self._inodes)))
        self._locked[name] = None

    def unlock(self, name: str) -> None:
        """See environment.Disk."""
        self.begin(OperationKind.LOCK, name)
        del self._locked[name]

    # ---- simulation controls

    def copy(self, random: Random) -> SimDisk:
        """Return a copy of the disk with its page cache, but without faults, hooks and locks."""
        other = SimDisk(
            random, sector_bytes=self.sector_bytes, capacity_bytes=self.capacity_bytes, traced=self._traced
        )
        twins: dict[int, Inode] = {}

        def twin(inode: Inode) -> Inode:
            if inode.number not in twins:
                twins[inode.number] = inode.copy()
            return twins[inode.number]

        for source, target in ((self._seen, other._seen), (self._kept, other._kept)):
            target.folders = dict(source.folders)
            target.files = {name: twin(inode) for name, inode in source.files.items()}
        for change in self._changes:
            inode = twin(change.inode) if change.inode is not None else None
            other._changes.append(
                NameChange(change.sequence, change.folder, change.name, inode, change.gone, change.makes_folder)
            )
        other.bytes_per_s = self.bytes_per_s
        other._sequence, other._inodes = self._sequence, self._inodes
        return other

    def crash(self, survival: Survival, random: Random) -> SimDisk:
        """Mark this disk dead and return the disk that a new process finds. `random` decides what survives."""
        next_life = self.copy(random)
        self.dead = True
        if survival is not Survival.KILLED:
            next_life._lose_power(survival, random)
        return next_life

    def take_cost_ns(self) -> int:
        """Simulated time that the operations since the last call took."""
        cost_ns, self._cost_ns = self._cost_ns, 0
        return cost_ns

    def take_transfer_ns(self, now_ns: int) -> int:
        """Queue the bytes written since the last call after the earlier ones, and return the wait for all."""
        size_bytes, self._new_bytes = self._new_bytes, 0
        if not self.bytes_per_s:
            return 0
        start_ns = max(now_ns, self._idle_at_ns)
        self._idle_at_ns = start_ns + size_bytes * 10**9 // self.bytes_per_s
        return self._idle_at_ns - now_ns

    def mend_last_writes(self) -> None:
        """Persist lost or misdirected writes unless a later write to their file proves that they were synced.

        A lost last write of a log is indistinguishable from a torn one. A simulation that requires the loss to be
        detected therefore loses only earlier writes.
        """
        for inode, position, data, syncs in self._astray:
            if not self._is_vouched_for(inode, syncs):
                inode.kept.write(data, position)

    @property
    def has_lost_writes(self) -> bool:
        """Whether there is a lost or misdirected write that `mend_last_writes` does not repair."""
        return any(self._is_vouched_for(inode, syncs) for inode, _, _, syncs in self._astray)

    def _is_vouched_for(self, inode: Inode, syncs: int) -> bool:
        return self._syncs[inode.number] >= syncs + 2

    def names(self) -> Sequence[str]:
        """All files as reads see them, with their folders, sorted."""
        return sorted(self._seen.files)

    def content(self, name: str) -> bytes:
        """What reads of the file see. Not an operation."""
        seen = self._find(name).seen
        return seen.read(seen.size, 0)

    def flip(self, name: str, position: int, bit: int = 0) -> None:
        """Flip one bit of a file, both on disk and in the page cache."""
        inode = self._find(name)
        inode.kept.flip(position, bit)
        inode.seen.flip(position, bit)

    def spoil(self, name: str, position: int, data: bytes) -> None:
        """Overwrite bytes of a file, both on disk and in the page cache."""
        inode = self._find(name)
        inode.kept.write(data, position)
        inode.seen.write(data, position)

    def make_unreadable(self, name: str, first: int, last: int) -> None:
        """Reads that touch these bytes fail with EIO until they are written again."""
        self._find(name).unreadable.append((first, last))

    def digest(self) -> str:
        """Return a hash of all operations so far and all readable data. It is equal for identical histories."""
        trace = self._trace.copy()
        for name, inode in sorted(self._seen.files.items()):
            trace.update(f"{name} {inode.seen.size}".encode())
            trace.update(inode.seen.read(inode.seen.size, 0))
        return trace.hexdigest()

    # ---- for SimFile

    def begin(self, kind: OperationKind, name: str, position: int = 0, size_bytes: int = 0) -> Fault | None:
        """Count an operation and inject its fault, if any. Raises for faults that precede any effect."""
        if self.dead:
            raise CrashHere
        self.operations += 1
        self.changes += kind not in (OperationKind.READ, OperationKind.OPEN, OperationKind.LIST)
        operation = Operation(self.operations, kind, name, position, size_bytes)
        if self._traced:
            self._trace.update(f"{kind.value} {name} {position} {size_bytes}\n".encode())
        self.before(operation)
        self._cost_ns += self.latency_ns(operation)
        if kind is OperationKind.WRITE:
            self._new_bytes += size_bytes
        fault = self.faults.at(operation)
        if fault is None:
            return None
        self.struck.append((operation, fault))
        if fault.kind is FaultKind.CRASH_BEFORE:
            self._die()
        if fault.kind is FaultKind.IO_ERROR and kind in (OperationKind.READ, OperationKind.CREATE):
            raise OSError(errno.EIO, "input/output error", name)
        if fault.kind is FaultKind.BIT_FLIP:
            kept = self._find(name).kept
            kept.flip(fault.argument // 8 % max(kept.size, 1), fault.argument % 8)
        return fault

    def write(self, name: str, inode: Inode, data: bytes, position: int) -> None:
        """A file's pwrite."""
        fault = self.begin(OperationKind.WRITE, name, position, len(data))
        if self._traced:
            self._trace.update(data)
        self._fit(name, inode, data, position)
        if fault is None:
            inode.write(self._next(), data, position)
            return
        if fault.kind in (FaultKind.IO_ERROR, FaultKind.NO_SPACE, FaultKind.CRASH_DURING):
            inode.write(self._next(), data[: fault.argument % (len(data) + 1)], position)
            if fault.kind is not FaultKind.CRASH_DURING:
                code = errno.EIO if fault.kind is FaultKind.IO_ERROR else errno.ENOSPC
                raise OSError(code, "write failed", name)
        elif fault.kind in (FaultKind.LOST_WRITE, FaultKind.MISDIRECTED_WRITE):
            inode.seen.write(data, position)
            self._astray.append((inode, position, data, self._syncs.setdefault(inode.number, 0)))
            if fault.kind is FaultKind.MISDIRECTED_WRITE:
                sectors = max(inode.kept.size // self.sector_bytes, 1)
                other = (position // self.sector_bytes + 1 + fault.argument) % sectors
                inode.kept.write(data, other * self.sector_bytes + position % self.sector_bytes)
        else:
            inode.write(self._next(), data, position)
        self._end(fault)

    def sync(self, name: str, inode: Inode) -> None:
        """A file's sync."""
        fault = self.begin(OperationKind.SYNC, name)
        if fault is not None and fault.kind in (FaultKind.IO_ERROR, FaultKind.CRASH_DURING):
            settle_some(inode, self.random, self.sector_bytes, 0.5)
            if fault.kind is FaultKind.IO_ERROR:
                inode.pending.clear()
                if fault.argument % 2:
                    inode.evict()
                raise OSError(errno.EIO, "sync failed", name)
            self._die()
        inode.sync()
        if inode.number in self._syncs:
            self._syncs[inode.number] += 1
        self._end(fault)

    def truncate(self, name: str, inode: Inode, size_bytes: int) -> None:
        """A file's truncate."""
        fault = self.begin(OperationKind.TRUNCATE, name, 0, size_bytes)
        if size_bytes - inode.seen.size > self._room():
            raise OSError(self.full_errno, "no space left", name)
        inode.resize(self._next(), size_bytes)
        self._end(fault)

    def _fit(self, name: str, inode: Inode, data: bytes, position: int) -> None:
        """If the disk is too full for a write, write the part that fits and raise ENOSPC."""
        growth = position + len(data) - inode.seen.size
        if growth > 0 and (lacking := growth - max(self._room(), 0)) > 0:
            inode.write(self._next(), data[: max(len(data) - lacking, 0)], position)
            raise OSError(self.full_errno, "no space left", name)

    def _end(self, fault: Fault | None) -> None:
        if fault is not None and fault.kind in (FaultKind.CRASH_DURING, FaultKind.CRASH_AFTER):
            self._die()

    def _die(self) -> NoReturn:
        self.dead = True
        raise CrashHere

    def _lose_power(self, survival: Survival, random: Random) -> None:
        inodes = {inode.number: inode for names in (self._seen, self._kept) for inode in names.files.values()}
        inodes.update({change.inode.number: change.inode for change in self._changes if change.inode is not None})
        in_order = [inodes[number] for number in sorted(inodes)]
        cut_power(self._kept, self._changes, in_order, survival, random, self.sector_bytes)
        self._changes = []
        folders = {folder: None for folder in self._kept.folders if self._reaches(folder)}
        files = {name: inode for name, inode in self._kept.files.items() if _folder_of(name) in folders}
        self._kept = Names(files, folders)
        self._seen = Names(dict(files), dict(folders))
        for inode in in_order:
            inode.pending.clear()
            inode.evict()

    def _reaches(self, folder: str) -> bool:
        while folder:
            if folder not in self._kept.folders:
                return False
            folder = _folder_of(folder)
        return True

    def _change(self, change: NameChange) -> None:
        self._seen.apply(change)
        self._changes.append(change)

    def _next(self) -> int:
        self._sequence += 1
        return self._sequence

    def _find(self, name: str) -> Inode:
        inode = self._seen.files.get(name)
        if inode is None:
            raise FileNotFoundError(errno.ENOENT, "no such file", name)
        return inode

    def _need_folder(self, name: str) -> None:
        if _folder_of(name) not in self._seen.folders:
            raise FileNotFoundError(errno.ENOENT, "no such folder", _folder_of(name))

    def _room(self) -> int:
        return self.capacity_bytes - sum(
            {each.number: each.seen.size for each in self._seen.files.values()}.values()
        )


def _folder_of(name: str) -> str:
    return name.rpartition("/")[0]
