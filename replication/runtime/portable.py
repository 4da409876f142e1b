"""System calls that differ between Linux and other Unix systems, such as macOS."""

from __future__ import annotations

import errno
import fcntl
import gc
import os
import socket
import struct
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from typing import Any

from replication.runtime.environment import Buffer

UNSUPPORTED = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY, errno.ENOSYS})
"""Errors with which a file system declines a call that it does not implement."""
ZEROS_BYTES = 1 << 20
"""Size of each write that fills a file on a system without posix_fallocate."""
RWF_NOWAIT = 8
"""Linux's flag for a read that does not wait for the disk."""
AT_FDCWD = -100
STATX_BTIME = 0x800
_STATX = struct.Struct("=I76xqI164x")
"""Linux's `struct statx`: the mask of the fields that are set, and the birth time's seconds and nanoseconds."""
PS_INTERVAL_S = 1.0
PS_TIMEOUT_S = 10.0


def sync_file(descriptor: int) -> None:
    """Make a file's data and size durable. Raises OSError."""
    if not _full_sync(descriptor):
        sync = getattr(os, "fdatasync", os.fsync)
        sync(descriptor)


def sync_directory(descriptor: int) -> None:
    """Make a directory's entries durable. Raises OSError."""
    if not _full_sync(descriptor):
        os.fsync(descriptor)


def _full_sync(descriptor: int) -> bool:
    """Call F_FULLFSYNC, because fsync on macOS leaves data in the drive's cache. Return False if unsupported."""
    command = getattr(fcntl, "F_FULLFSYNC", None)
    if command is None:
        return False
    try:
        fcntl.fcntl(descriptor, command)
    except OSError as error:
        if error.errno not in UNSUPPORTED:
            raise  # do not fall back to fsync, which could report success although the data is lost
        return False
    return True


def birth_ns(path: str) -> int:
    """Return when a file was created, or 0 if the system or the file system does not say."""
    born_s = getattr(os.stat(path), "st_birthtime", None)
    if born_s is not None:
        return max(0, int(born_s * 1e9))
    import ctypes

    statx = getattr(ctypes.CDLL(None), "statx", None)
    result = ctypes.create_string_buffer(_STATX.size)
    if statx is None or statx(AT_FDCWD, os.fsencode(path), 0, STATX_BTIME, result) != 0:
        return 0
    mask, seconds, nanoseconds = _STATX.unpack(result.raw)
    return int(seconds * 1_000_000_000 + nanoseconds) if mask & STATX_BTIME else 0


def allocate(descriptor: int, size_bytes: int) -> None:
    """Extend an empty file with zeros and reserve their disk space. Raises OSError."""
    if hasattr(os, "posix_fallocate"):
        try:
            os.posix_fallocate(descriptor, 0, size_bytes)
            return
        except OSError as error:
            if error.errno not in UNSUPPORTED:
                raise
    zeros = memoryview(bytes(min(size_bytes, ZEROS_BYTES)))
    position = 0
    while position < size_bytes:  # ftruncate would leave a hole, which reserves nothing
        position += os.pwrite(descriptor, zeros[: size_bytes - position], position)


def pwritev(descriptor: int, parts: Sequence[Buffer], position: int) -> int:
    """Write the parts at `position` and return the number of bytes written, which may be fewer than all."""
    if hasattr(os, "pwritev"):
        return os.pwritev(descriptor, parts, position)
    return os.pwrite(descriptor, b"".join(parts), position)


def set_direct(descriptor: int, *, direct: bool) -> bool:
    """Turn direct I/O on or off, and return whether it is on. Some systems and file systems lack it."""
    flag = getattr(os, "O_DIRECT", 0) if direct else 0
    try:
        fcntl.fcntl(descriptor, fcntl.F_SETFL, flag)
    except OSError:
        return False
    return bool(flag)


def keepalive_options(idle_s: int, interval_s: int, probes: int) -> list[tuple[int, int]]:
    """Return the (option, value) pairs that tune TCP keepalive, for the options that this system has."""
    idle_option = "TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE"
    wanted = {idle_option: idle_s, "TCP_KEEPINTVL": interval_s, "TCP_KEEPCNT": probes}
    return [(getattr(socket, name), value) for name, value in wanted.items() if hasattr(socket, name)]


def resident_bytes() -> int:
    """Return this process's resident size, or 0 if it is unknown."""
    try:
        with open("/proc/self/statm", "rb") as status:
            _, resident_pages, *_ = status.read().split()
            return int(resident_pages) * os.sysconf("SC_PAGE_SIZE")
    except FileNotFoundError:
        return _ps_sampler().resident_bytes


class PsSampler:
    """Measures the resident size by running `ps` in a thread.

    getrusage gives only the peak size, so a node that once reached its memory limit would seem to stay there.
    """

    def __init__(self) -> None:
        self.resident_bytes = 0
        self._sample()
        threading.Thread(target=self._run, name="memory sampler", daemon=True).start()

    def _run(self) -> None:
        while True:
            time.sleep(PS_INTERVAL_S)
            self._sample()

    def _sample(self) -> None:
        import subprocess  # imported lazily to keep startup fast

        command = ["ps", "-o", "rss=", "-p", str(os.getpid())]
        with suppress(OSError, ValueError, subprocess.SubprocessError):  # the previous sample stays
            output = subprocess.run(command, capture_output=True, timeout=PS_TIMEOUT_S).stdout
            self.resident_bytes = int(output) * 1024


_ps_sampler = cache(PsSampler)  # the first call starts the sampler, and later calls return the same one


@cache
def cached_reader() -> Callable[[int, int, int], bytes | None]:
    """Return a `pread` that uses only the page cache, and gives None if the data is not all there.

    It calls the C library directly, because some Linux builds of Python lack `os.RWF_NOWAIT`.
    """
    import ctypes

    preadv2 = getattr(ctypes.PyDLL(None), "preadv64v2", None)
    if preadv2 is None:
        return lambda *_: None
    # The arguments are: descriptor, buffers, number of buffers, position, flags.
    preadv2.argtypes = ctypes.c_int, ctypes.c_void_p, ctypes.c_int, ctypes.c_int64, ctypes.c_int
    iovec: Any = ctypes.c_char_p * 2  # C's struct iovec: an address and a length, each the size of a pointer

    # Given NULL, this function of CPython creates a `bytes` object without filling it.
    signature = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.c_char_p, ctypes.c_ssize_t)
    new_bytes = signature(("PyBytes_FromStringAndSize", ctypes.pythonapi))

    def read(descriptor: int, size_bytes: int, position: int) -> bytes | None:
        data: bytes = new_bytes(None, size_bytes)  # zeroing a buffer would cost as much as the read
        read_bytes = preadv2(descriptor, iovec(data, size_bytes), 1, position, RWF_NOWAIT)
        return data if read_bytes == size_bytes else None

    return read


def release_memory(collect: bool) -> None:
    """Make glibc return the free pages inside its heap. Other C libraries do that by themselves."""
    import ctypes

    if collect:
        gc.collect()
    with suppress(OSError, AttributeError):
        ctypes.CDLL(None).malloc_trim(0)
