"""Per-node disks that can be made full, slow, hung or read-only, and that outlive the node's process.

    loop    ext4 on an in-memory loop device: supports all faults (needs root and Linux)
    folder  a plain directory: can only be capped

A read-only disk stays read-only until it is remounted, as after a device error.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random

from tests.chaos.cloud.disk_speed import DiskSpeed

DISK_MEBIBYTES = 160
"""Size of a node's disk."""
THROTTLES = Path("/sys/fs/cgroup/blkio")
"""The cgroup used to throttle writes."""
BALLAST = "ballast-of-chaos"
"""File that fills a disk."""
FREE_BYTES_MAX = 24 << 20
"""A disk that is full has less than this."""


def run(*command: str) -> None:
    """Run a command. Raises OSError with its output."""
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=30)
    except subprocess.TimeoutExpired as error:
        raise OSError(f"{' '.join(command)} does not end") from error
    if done.returncode:
        raise OSError(f"{' '.join(command)}: {done.stderr.strip()}")


class Shelf:
    """Creates the disks, in memory if permissions allow."""

    def __init__(self, folder: Path, nodes: int) -> None:
        self.folder = folder / "disks"
        self.folder.mkdir(parents=True)
        self.why_not = ""
        """Why there are no real disks."""
        self.why_not_slow = ""
        """Why they cannot be made slow."""
        self.disks: list[Disk] = []
        size = nodes * DISK_MEBIBYTES + 16
        try:
            if os.geteuid() != 0:
                raise OSError("only root can mount disks")
            run("mount", "-t", "tmpfs", "-o", f"size={size}m", "plait-chaos", str(self.folder))
            self.new_disk("try").close()
        except OSError as error:
            self.why_not = str(error)
        if self.why_not or not (THROTTLES / "blkio.throttle.write_iops_device").exists():
            self.why_not_slow = self.why_not or f"{THROTTLES} has no throttle of writes"

    def new_disk(self, name: str, speed: DiskSpeed | None = None) -> Disk:
        """Create an empty disk."""
        disk = Disk(self.folder, name, real=not self.why_not, throttled=not self.why_not_slow, speed=speed)
        self.disks.append(disk)
        return disk

    def close(self) -> None:
        """Remove all disks. They must not be in use."""
        for disk in self.disks:
            disk.close()
        with suppress(OSError):
            run("umount", "-l", str(self.folder))
        shutil.rmtree(self.folder, ignore_errors=True)


class Disk:
    """One node's disk."""

    def __init__(self, shelf: Path, name: str, *, real: bool, throttled: bool, speed: DiskSpeed | None) -> None:
        self.speed = speed
        self.folder = shelf / name
        self._image = shelf / f"{name}.image"
        self._real = real
        self._group = THROTTLES / f"plait-chaos-{os.getpid()}-{name}" if throttled else None
        self.folder.mkdir()
        self.erase()
        if self._group is not None:
            self._group.mkdir(exist_ok=True)

    def erase(self) -> None:
        """A new disk, with nothing on it. The process is dead."""
        if not self._real:
            shutil.rmtree(self.folder)
            self.folder.mkdir()
            return
        self._unmount()
        # Another mount namespace may still hold the old file system, whose loop device `mount` would then reuse.
        self._image.unlink(missing_ok=True)
        with self._image.open("wb") as image:
            image.truncate(DISK_MEBIBYTES << 20)
        run("mkfs.ext4", "-q", "-F", "-m", "0", "-J", "size=4", str(self._image))
        self._mount()

    def fill(self, random: Random) -> int:
        """Leave little or nothing free. Returns the bytes that are left."""
        left = random.choice((0, 0, random.randrange(FREE_BYTES_MAX)))
        free = self.free_bytes()
        with suppress(OSError), (self.folder / BALLAST).open("wb") as ballast:
            os.posix_fallocate(ballast.fileno(), 0, max(1, free - left))
        return self.free_bytes()

    def fill_up(self) -> None:
        """Take every byte that is free, also if the disk was filled before."""
        with suppress(OSError), (self.folder / BALLAST).open("ab", buffering=0) as ballast:
            with suppress(OSError):
                os.posix_fallocate(ballast.fileno(), ballast.tell(), max(1, self.free_bytes()))
            while ballast.write(bytes(1_024)):
                pass

    def free(self) -> None:
        """Delete the filler file."""
        with suppress(OSError):
            (self.folder / BALLAST).unlink(missing_ok=True)

    def free_bytes(self) -> int:
        found = os.statvfs(self.folder)
        return found.f_bavail * found.f_frsize

    def break_down(self) -> None:
        """Trigger a file system error, so that all writes fail, even to open files."""
        run("mount", "-o", "remount,abort", str(self.folder))

    def mend(self) -> None:
        """Remount the disk, as a reboot would. The process must be dead."""
        if self._real:
            self._unmount()
            self._mount()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Block all writes. A helper process thaws the disk when its input closes, even if this one is killed."""
        script = 'trap "" HUP INT TERM; fsfreeze -f "$0" && echo frozen && { read _; fsfreeze -u "$0"; }'
        command = ["sh", "-c", script, str(self.folder)]
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
        ) as helper:
            if not helper.stdout.readline():
                raise OSError(f"fsfreeze cannot freeze {self.folder}")
            yield

    def hold(self, pid: int) -> None:
        """A process whose writes can be slowed down from now on."""
        if self._group is not None:
            with suppress(ProcessLookupError):
                (self._group / "cgroup.procs").write_text(str(pid))

    def slow_down(self, writes_per_s: int) -> None:
        """Limit writes per second. 0 removes the limit."""
        if self._group is None:
            return
        device = os.stat(self.folder).st_dev
        rule = f"{os.major(device)}:{os.minor(device)} {writes_per_s}"
        (self._group / "blkio.throttle.write_iops_device").write_text(rule)

    def close(self) -> None:
        if self._group is not None:
            with suppress(OSError):
                self._group.rmdir()
        if self._real:
            with suppress(OSError):
                self._unmount()

    def _mount(self) -> None:
        run("mount", "-o", "loop", str(self._image), str(self.folder))

    def _unmount(self) -> None:
        if os.path.ismount(self.folder):
            run("umount", str(self.folder))
