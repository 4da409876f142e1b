"""Make a Python process on Linux look like one on macOS or Windows, by removing what those systems lack."""

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SYNC_LOG = "FULL_SYNC_LOG"
"""Variable naming the file in which the simulated F_FULLFSYNC records each path."""


def environment(folder, system):
    """Return variables under which every Python process, including children, calls the function `system` first."""
    site = folder / "site"
    site.mkdir()
    (site / "sitecustomize.py").write_text(f"import runpy\nrunpy.run_path({__file__!r})[{system.__name__!r}]()\n")
    return {**os.environ, "PYTHONPATH": f"{site}:{ROOT}", SYNC_LOG: str(folder / "syncs")}


def remove(module, names):
    for name in names.split():
        vars(module).pop(name, None)
    if hasattr(module, "__all__"):
        module.__all__ = [name for name in module.__all__ if hasattr(module, name)]


def macos():
    import builtins
    import ctypes
    import fcntl
    import io
    import resource
    import socket
    import time

    real_fsync, real_open, real_setrlimit = os.fsync, open, resource.setrlimit
    fcntl.F_FULLFSYNC, socket.TCP_KEEPALIVE = 51, socket.TCP_KEEPIDLE
    remove(os, "fdatasync posix_fallocate posix_fadvise pwritev preadv sched_getaffinity eventfd pidfd_open pipe2")
    remove(os, "memfd_create splice O_DIRECT O_TMPFILE O_NOATIME O_PATH")
    remove(socket, "TCP_KEEPIDLE TCP_CORK TCP_QUICKACK TCP_USER_TIMEOUT SOCK_CLOEXEC SOCK_NONBLOCK")
    remove(time, "CLOCK_BOOTTIME")

    def full_sync(descriptor, command, *arguments, real=fcntl.fcntl):
        if command != fcntl.F_FULLFSYNC:
            return real(descriptor, command, *arguments)
        with real_open(os.environ[SYNC_LOG], "a") as log:
            print(os.readlink(f"/proc/self/fd/{descriptor}"), file=log)
        return real_fsync(descriptor)

    def fsync(descriptor):
        raise AssertionError("fsync is not durable on macOS")

    def open_without_proc(path, *arguments, **options):
        hidden = str(path).startswith(("/proc/", "/sys/"))
        return real_open(f"/missing{path}" if hidden else path, *arguments, **options)

    def setrlimit(kind, limits):
        if not 0 <= limits[0] <= 10_240:
            raise ValueError("current limit exceeds maximum limit")
        real_setrlimit(kind, (min(limits[0], hard), hard))

    class Libc(ctypes.CDLL):
        def __getitem__(self, name):
            if name in ("prctl", "mallopt"):
                raise AttributeError(name)
            return super().__getitem__(name)

    real_getrlimit, (_, hard) = resource.getrlimit, resource.getrlimit(resource.RLIMIT_NOFILE)
    real_setrlimit(resource.RLIMIT_NOFILE, (256, hard))
    resource.getrlimit = lambda kind: (real_getrlimit(kind)[0], resource.RLIM_INFINITY)
    fcntl.fcntl, os.fsync, resource.setrlimit, ctypes.CDLL = full_sync, fsync, setrlimit, Libc
    builtins.open = io.open = open_without_proc


def windows():
    import asyncio
    import importlib
    import signal
    import socket
    import sys

    # These libraries support Windows themselves, but must keep using their Linux code here.
    for name in ("anyio._backends._asyncio", "anyio._backends._trio", "cyclopts", "pytest", "rich.progress"):
        importlib.import_module(name)
    for name in ("concurrent.futures.thread", "multiprocessing.connection", "secrets", "uuid"):
        importlib.import_module(name)
    asyncio.new_event_loop().close()
    sys.modules.update(dict.fromkeys(["fcntl", "resource", "pwd", "grp", "termios", "tty", "pty"]))
    remove(os, "fork register_at_fork sysconf statvfs getuid setsid killpg pread pwrite pwritev fdatasync")
    remove(os, "posix_fallocate sched_getaffinity O_CLOEXEC O_DIRECTORY O_NONBLOCK")
    remove(signal, "SIGKILL SIGHUP SIGPIPE SIGQUIT SIGUSR1 SIGALRM SIGSTOP pthread_sigmask pthread_kill")
    remove(socket, "MSG_DONTWAIT MSG_NOSIGNAL")
    sys.platform = "win32"
