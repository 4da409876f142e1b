"""The environment interfaces, implemented with real clocks, files, sockets and threads."""

from __future__ import annotations

import errno
import fcntl
import mmap
import os
import random
import secrets
import socket
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import cache, partial
from typing import Any, TypeVar, cast

import trio

from replication.runtime import portable
from replication.runtime.cgroups import memory_limit_bytes
from replication.runtime.download import download, download_from_kubernetes
from replication.runtime.environment import TIMER_S_MAX, Buffer, Clock, Environment, FileStamp, Memory, Stream
from replication.runtime.poller import Poller
from replication.runtime.sockets import PolledListener, PolledStream

T = TypeVar("T")
Reserved = Mapping[tuple[str, int], Sequence[socket.socket]]
"""Maps a configured (host, port) to the sockets that reserve it.

A host may run several nodes. Their supervisor process binds these sockets, so that all of them can listen there.
"""
LISTEN_BACKLOG_CONNECTIONS = 1024
"""Size of a listener's accept backlog in the kernel."""
KEEPALIVE_IDLE_S = 30
"""Idle time of a connection before the first TCP keepalive probe."""
KEEPALIVE_INTERVAL_S = 10
KEEPALIVE_PROBES_MAX = 3
"""Unanswered keepalive probes after which the kernel closes the connection."""
PWRITEV_PARTS_MAX = 512
"""Maximum buffers per pwritev call (Linux's IOV_MAX is 1,024)."""
DIRECT_BUFFER_BYTES = 16 << 20
"""Size of the page-aligned buffer that a file's direct writes reuse. Only its used pages take memory."""


CLOCK_ID = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""Prefer a clock that runs during system suspend, so that leases and delays are not extended."""


class RealClock(Clock):
    # Unlike a method, this costs no Python call. A request reads the clock about 20 times.
    monotonic_ns = staticmethod(partial(time.clock_gettime_ns, CLOCK_ID))

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000

    async def sleep_until(self, deadline_ns: int) -> None:
        # Trio sleeps by its own clock, and a sleep's length is capped, so check this clock after each one.
        while (remaining_ns := deadline_ns - self.monotonic_ns()) > 0:  # noqa: ASYNC110 - no event to wait for
            await trio.sleep(min(TIMER_S_MAX, remaining_ns / 1e9))


class RealFile:
    __slots__ = ("_descriptor", "_direct_buffer")

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._direct_buffer: mmap.mmap | None = None  # None unless direct I/O is on

    def pread(self, size_bytes: int, position: int) -> bytes:
        first = os.pread(self._descriptor, size_bytes, position)
        if len(first) == size_bytes or not first:  # a complete read, or the end of the file
            return first
        parts = [first]
        read_bytes = len(first)
        while read_bytes < size_bytes:
            part = os.pread(self._descriptor, size_bytes - read_bytes, position + read_bytes)
            if not part:
                break
            parts.append(part)
            read_bytes += len(part)
        return b"".join(parts)

    def pread_cached(self, size_bytes: int, position: int) -> bytes:
        """Read from the page cache only. Raises BlockingIOError if that would have to wait for the disk."""
        read = portable.cached_reader()
        data = read(self._descriptor, size_bytes, position)
        if data is None:
            raise BlockingIOError
        return data

    def bypass_cache(self) -> None:
        if portable.set_direct(self._descriptor, direct=True):
            self._direct_buffer = mmap.mmap(-1, DIRECT_BUFFER_BYTES)

    def pwrite(self, parts: Sequence[Buffer], position: int) -> None:
        if self._direct_buffer is not None:
            is_written = self._write_direct(self._direct_buffer, parts, position)
            if is_written:
                return
        for start in range(0, len(parts), PWRITEV_PARTS_MAX):
            position = self._pwrite_batch(parts[start : start + PWRITEV_PARTS_MAX], position)

    def _write_direct(self, buffer: mmap.mmap, parts: Sequence[Buffer], position: int) -> bool:
        """Write with direct I/O. If the write is short or misaligned, turn direct I/O off and return False."""
        total = sum(map(len, parts))
        if total > len(buffer):
            buffer = mmap.mmap(-1, total)
        buffer.seek(0)
        for part in parts:
            buffer.write(part)
        try:
            if os.pwrite(self._descriptor, memoryview(buffer)[:total], position) == total:
                return True
        except OSError as error:
            if error.errno != errno.EINVAL:  # EINVAL only means that the disk needs a larger alignment
                raise
        portable.set_direct(self._descriptor, direct=False)
        self._direct_buffer = None
        return False

    def _pwrite_batch(self, parts: Sequence[Buffer], position: int) -> int:
        """Write all of up to PWRITEV_PARTS_MAX parts, and return the position after them."""
        total = sum(len(part) for part in parts)
        written = portable.pwritev(self._descriptor, parts, position)
        if written < total:  # rare short write: finish with one joined buffer
            rest = memoryview(b"".join(parts))[written:]
            while rest:
                more = os.pwrite(self._descriptor, rest, position + written)
                written += more
                rest = rest[more:]
        return position + total

    def sync(self) -> None:
        portable.sync_file(self._descriptor)

    def truncate(self, size_bytes: int) -> None:
        os.ftruncate(self._descriptor, size_bytes)

    def size(self) -> int:
        return os.fstat(self._descriptor).st_size

    def close(self) -> None:
        self._direct_buffer = None
        os.close(self._descriptor)


class RealDisk:
    """A data directory on the file system, created if missing."""

    def __init__(self, root: str) -> None:
        self.root = os.path.abspath(root)
        os.makedirs(self.root, exist_ok=True)
        self._locks: dict[str, int] = {}

    def create(self, name: str, size_bytes: int = 0) -> RealFile:
        descriptor = os.open(self._path(name), os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o640)
        try:
            if size_bytes:
                portable.allocate(descriptor, size_bytes)
        except OSError:
            os.close(descriptor)
            os.unlink(self._path(name))
            raise
        return RealFile(descriptor)

    def open(self, name: str) -> RealFile:
        return RealFile(os.open(self._path(name), os.O_RDWR | os.O_CLOEXEC))

    def list(self, folder: str) -> list[str]:
        try:
            with os.scandir(self._path(folder)) as items:
                return sorted(item.name for item in items if item.is_file())
        except FileNotFoundError:
            return []

    def make_folder(self, folder: str) -> bool:
        is_new = not os.path.isdir(self._path(folder))
        os.makedirs(self._path(folder), exist_ok=True)
        return is_new

    def link(self, source: str, target: str) -> None:
        os.link(self._path(source), self._path(target))

    def rename(self, source: str, target: str) -> None:
        os.replace(self._path(source), self._path(target))

    def unlink(self, name: str) -> None:
        os.unlink(self._path(name))

    def sync_folder(self, folder: str) -> None:
        descriptor = os.open(self._path(folder), os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            portable.sync_directory(descriptor)
        finally:
            os.close(descriptor)

    def sync_parents(self) -> None:
        """Sync each folder above the data directory, up to the mount point.

        Plait may have created folders in any of them, now or in an earlier run. Those that this process cannot
        read and write are skipped.
        """
        path = os.path.realpath(self.root)
        while not os.path.ismount(path):
            path = os.path.dirname(path)
            if os.access(path, os.R_OK | os.W_OK):
                self.sync_folder(path)

    def free_bytes(self) -> int:
        usage = os.statvfs(self.root)
        return usage.f_bavail * usage.f_frsize

    def stamp(self, name: str) -> FileStamp:
        path = self._path(name)
        status = os.stat(path)
        return FileStamp(status.st_ino, portable.birth_ns(path), status.st_ctime_ns)

    def lock(self, name: str) -> None:
        descriptor = os.open(self._path(name), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o640)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            os.close(descriptor)
            raise
        self._locks[name] = descriptor

    def unlock(self, name: str) -> None:
        os.close(self._locks.pop(name))

    def _path(self, name: str) -> str:
        return os.path.join(self.root, name)


class RealNetwork:
    def __init__(self, poller: Poller, reserved: Reserved | None = None) -> None:
        self._poller = poller
        self._reserved = reserved or {}

    async def listen(self, host: str, port: int) -> Sequence[trio.abc.Listener[Stream]]:
        if (host, port) in self._reserved:
            listeners = [_listen_beside(reservation) for reservation in self._reserved[host, port]]
        else:
            listeners = await trio.open_tcp_listeners(port, host=host, backlog=LISTEN_BACKLOG_CONNECTIONS)
        for listener in listeners:
            _enable_keepalive(listener.socket)  # accepted sockets inherit it
        return [PolledListener(listener, self._poller) for listener in listeners]

    async def connect(self, host: str, port: int) -> Stream:
        stream = await trio.open_tcp_stream(host, port)
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        _enable_keepalive(stream.socket)  # an idle link between nodes may send nothing else
        return PolledStream(stream, self._poller)

    def address_of(self, listener: trio.abc.Listener[Stream]) -> tuple[str, int]:
        host, port, *_ = cast(PolledListener, listener).socket.getsockname()
        return str(host), int(port)


def _enable_keepalive(tcp: trio.socket.SocketType) -> None:
    tcp.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in portable.keepalive_options(KEEPALIVE_IDLE_S, KEEPALIVE_INTERVAL_S, KEEPALIVE_PROBES_MAX):
        tcp.setsockopt(socket.IPPROTO_TCP, option, value)


def _listen_beside(reservation: socket.socket) -> trio.SocketListener:
    """Listen on the address of a bound socket. The kernel spreads connections over all that do so."""
    listening = socket.create_server(
        reservation.getsockname(), family=reservation.family, backlog=LISTEN_BACKLOG_CONNECTIONS, reuse_port=True
    )
    return trio.SocketListener(trio.socket.from_stdlib_socket(listening))


class RealTasks:
    """Runs tasks in one nursery, and blocking work on at most one thread per queue."""

    def __init__(self, nursery: trio.Nursery, poller: Poller) -> None:
        self._nursery = nursery
        self._poller = poller
        self._limiters: dict[str, trio.CapacityLimiter] = {}

    def spawn(self, name: str, run: Callable[..., Awaitable[Any]], *args: Any) -> None:
        self._nursery.start_soon(run, *args, name=name)

    async def offload(self, thread_queue: str, work: Callable[[], T]) -> T:
        limiter = self._limiters.get(thread_queue)
        if limiter is None:
            limiter = trio.CapacityLimiter(1)
            self._limiters[thread_queue] = limiter
        # The poller may block the event loop while it waits for sockets. Tell it that this would delay a task.
        self._poller.trio_waits += 1
        try:
            return await trio.to_thread.run_sync(work, limiter=limiter)
        finally:
            self._poller.trio_waits -= 1

    def submit(self, work: Callable[[], None], done: Callable[[Exception | None], None], brief: bool) -> None:
        self._poller.submit(work, done, brief)


def real_memory() -> Memory:
    """Return this process's resident size and the memory limit of the machine or container."""
    return Memory(portable.resident_bytes(), _machine_bytes())


@cache
def _machine_bytes() -> int:
    physical_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    limit_bytes = memory_limit_bytes("/proc/self/cgroup", "/sys/fs/cgroup")
    return min(physical_bytes, limit_bytes) if limit_bytes else physical_bytes


def real_environment(
    data_folder: str, nursery: trio.Nursery, *, dedicated: bool = False, reserved: Reserved | None = None
) -> Environment:
    """Build the production environment. Raises OSError if `data_folder` cannot be created.

    `dedicated` says that the event loop runs nothing but this node.
    """
    poller = Poller(nursery, dedicated)
    return Environment(
        clock=RealClock(),
        random=random.Random(secrets.randbits(256)),
        disk=RealDisk(data_folder),
        network=RealNetwork(poller, reserved),
        tasks=RealTasks(nursery, poller),
        turn=poller.turn,
        memory=real_memory,
        release_memory=portable.release_memory,
        cpu_ns=time.process_time_ns,
        download=download,
        download_from_kubernetes=download_from_kubernetes,
    )
