"""Interfaces for time, randomness, disk, network, tasks and threads.

Code in replication/, cluster/, node/ and gateways/ uses only these interfaces, which tests/tidy enforces.
`real.py` implements them on the operating system. The simulator implements them from a seed, so a whole cluster
runs deterministically in one event loop.
"""

from __future__ import annotations

import errno
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any, Protocol, TypeVar

import trio.abc
from msgspec import Struct

from plait.wire.backup.tiers import Blob
from replication.runtime.turn import Turn

Buffer = bytes | bytearray | memoryview
T = TypeVar("T")


NS_PER_MS = 1_000_000
TIMER_S_MAX = 60
"""Longest single sleep. Event loop timers stop while the machine is suspended, but `Clock` keeps running."""
DISK_FULL = (errno.ENOSPC, errno.EDQUOT)
"""Error numbers of a full disk. An exhausted quota counts as one."""


class Clock(Protocol):
    """Source of time. Deadlines use monotonic time; wall time is only for user-visible timestamps."""

    def monotonic_ns(self) -> int:
        """Return monotonic nanoseconds since an arbitrary starting point."""

    def wall_ms(self) -> int:
        """Return Unix time in milliseconds. The value may jump in either direction."""

    async def sleep_until(self, deadline_ns: int) -> None:
        """Return when `monotonic_ns()` has reached the deadline."""

    async def sleep_ms(self, duration_ms: int) -> None:
        await self.sleep_until(self.monotonic_ns() + duration_ms * NS_PER_MS)


class File(Protocol):
    """An open file. All calls block, so use `Tasks.offload` for anything but small page-cache reads."""

    def pread(self, size_bytes: int, position: int) -> bytes:
        """Read `size_bytes` at `position`, or fewer at the end of the file. Raises OSError."""

    def pread_cached(self, size_bytes: int, position: int) -> bytes:
        """Read exactly `size_bytes` without waiting for the disk. Raises OSError if that is not possible."""

    def pwrite(self, parts: Sequence[Buffer], position: int) -> None:
        """Write all parts consecutively. After an OSError, an unknown prefix has been written."""

    def bypass_cache(self) -> None:
        """Hint that all later writes cover whole 4 KiB sectors, and need not stay in the page cache."""

    def sync(self) -> None:
        """Call fdatasync. After an OSError, treat the written data as lost and do not retry."""

    def truncate(self, size_bytes: int) -> None: ...

    def size(self) -> int: ...

    def close(self) -> None: ...


class FileStamp(Struct, frozen=True):
    """What a file system knows about a file beyond its content, and no copy of the file inherits."""

    inode: int
    born_ns: int
    """When the file was created, or 0 if that is unknown."""
    changed_ns: int
    """When its content, owner or permissions last changed."""


class Disk(Protocol):
    """A data directory. File names are relative paths separated by "/". All calls block."""

    def create(self, name: str, size_bytes: int = 0) -> File:
        """Create a file preallocated with `size_bytes` of zeros. Raises FileExistsError."""

    def open(self, name: str) -> File:
        """Open a file for reading and writing. Raises FileNotFoundError."""

    def list(self, folder: str) -> list[str]:
        """Return the sorted file names in a folder, or [] if the folder does not exist."""

    def make_folder(self, folder: str) -> bool:
        """Create a folder if it is missing, and return whether it is new."""

    def link(self, source: str, target: str) -> None:
        """Give a file a second name, which is durable after `sync_folder`. Some file systems raise OSError."""

    def rename(self, source: str, target: str) -> None:
        """Replace `target` atomically. The rename is durable only after `sync_folder`."""

    def unlink(self, name: str) -> None: ...

    def sync_folder(self, folder: str) -> None: ...

    def sync_parents(self) -> None:
        """Make the path to the data directory durable."""

    def free_bytes(self) -> int: ...

    def stamp(self, name: str) -> FileStamp:
        """Raises FileNotFoundError."""

    def lock(self, name: str) -> None:
        """Take an exclusive file lock until `unlock` or process exit. Raises BlockingIOError if already locked."""

    def unlock(self, name: str) -> None:
        """Release a lock taken through this Disk."""


class Stream(trio.abc.HalfCloseableStream):
    """A trio stream that can also be read and written within a turn, without task switches."""

    def peer_host(self) -> str:
        """Return the IP address of the other end, or "" if it is unknown."""
        return ""

    def peer_port(self) -> int:
        """Return the TCP port of the other end, or 0 if it is unknown."""
        return 0

    def uses_tls(self) -> bool:
        """Return whether the stream is encrypted. An accepted stream knows that after its first read."""
        return False

    def certificate_names(self) -> tuple[str, ...]:
        """Return the candidate user names from the other end's verified TLS certificate, if any."""
        return ()

    @abstractmethod
    async def receive_each(self, on_data: Callable[[bytes], bool]) -> bool:
        """Call `on_data` in a turn for each chunk of input, until it returns False. Return False at end of stream.

        Raises trio.BrokenResourceError, and whatever `on_data` raises.
        """

    @abstractmethod
    def send_nowait(self, data: Buffer) -> bool:
        """Send without blocking, while no `send_all` is running. Never raises.

        If this returns False, the stream has kept some of the data, and the next call must be `send_all`, which
        sends that first or raises the connection's error.
        """


class TlsRequired(trio.BrokenResourceError):
    """Raised by the first read of a plaintext connection to a TLS port. The stream then works as plaintext."""

    def __init__(self, report: Callable[[], None]) -> None:
        super().__init__("this port requires TLS")
        self.report = report
        """Counts and logs the connection as refused."""


class Network(Protocol):
    """Opens TCP listeners and connections."""

    async def listen(self, host: str, port: int) -> Sequence[trio.abc.Listener[Stream]]:
        """Listen on an address. Port 0 picks a free port."""

    async def connect(self, host: str, port: int) -> Stream:
        """Connect with TCP_NODELAY set. Raises OSError."""

    def address_of(self, listener: trio.abc.Listener[Stream]) -> tuple[str, int]:
        """Return the (host, port) that a listener is bound to."""


class Tasks(Protocol):
    """Runs background tasks and blocking work."""

    def spawn(self, name: str, run: Callable[..., Awaitable[Any]], *args: Any) -> None:
        """Start a task. An unhandled exception in the task stops the node."""

    async def offload(self, thread_queue: str, work: Callable[[], T]) -> T:
        """Run blocking `work` in a thread. Calls with the same `thread_queue` run one at a time, in order.

        A cancelled caller still waits for running work to finish.
        """

    def submit(self, work: Callable[[], None], done: Callable[[Exception | None], None], brief: bool) -> None:
        """Start blocking `work`, and call `done` with its exception or None in a turn. Cheaper than `offload`.

        `brief` work may run on the event loop if the node is otherwise idle and recent work was fast.
        """


class Memory(Struct, frozen=True):
    """Memory used by this process and available on the machine. Both are 0 if unknown."""

    used_bytes: int
    machine_bytes: int


def unknown_memory() -> Memory:
    """Report no memory usage, for environments that cannot measure it."""
    return Memory(0, 0)


class ObjectStore(Protocol):
    """Read-only access to the archive: the backup in object storage, which also holds tiered records."""

    url: str

    async def read(self, cluster_id: str, blobs: Sequence[Blob]) -> list[bytes]:
        """Return the verified bytes of adjacent blobs. Raises OSError, which names the object."""


Download = Callable[[str], Awaitable[bytes]]


async def no_download(url: str) -> bytes:
    raise OSError("this environment has no web access")


@dataclass(frozen=True, slots=True)
class Environment:
    """All sources of I/O and nondeterminism that a node uses."""

    clock: Clock
    random: Random
    disk: Disk
    network: Network
    tasks: Tasks
    turn: Turn
    memory: Callable[[], Memory] = unknown_memory
    release_memory: Callable[[bool], None] = lambda collect: None
    """Returns freed memory to the operating system. With `collect`, it first collects all garbage."""
    cpu_ns: Callable[[], int] = lambda: 0
    """Returns the CPU time that this process has used."""
    download: Download = no_download
    """Gets a small document over HTTPS. Raises OSError."""
    download_from_kubernetes: Download = no_download
    """Gets a path from the API server of this pod's cluster, as the pod's service account. Raises OSError."""
    objects: ObjectStore | None = None
