"""Compiles the C files of this package, and shares memory with them."""

from __future__ import annotations

import ctypes
import mmap
import os
import shutil
import subprocess
import sys
import weakref
from pathlib import Path

MFD_CLOEXEC = 1


def can_compile() -> bool:
    return sys.platform == "linux" and shutil.which("cc") is not None


def compiled(name: str, folder: Path, *flags: str) -> Path:
    """Compile NAME.c into `folder`, unless it is there already."""
    output = folder / name
    if not output.exists():
        source = Path(__file__).with_name(f"{name}.c")
        subprocess.run(["cc", "-O2", "-Wall", *flags, source, "-o", output], check=True)
    return output


def memory_file(name: str) -> int:
    """Return the descriptor of a new file in memory. conda-forge's Python is built without `os.memfd_create`."""
    descriptor = ctypes.CDLL(None, use_errno=True).memfd_create(name.encode(), MFD_CLOEXEC)
    if descriptor < 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error))
    return descriptor


def shared(layout: type) -> tuple[ctypes.Structure | ctypes.Array, str]:
    """Return a zeroed ctypes value, and a path by which other processes can map it.

    It is not in a file on disk, because storing to such a page can wait for the brokers' syncs.
    """
    descriptor = memory_file(layout.__name__)
    os.ftruncate(descriptor, ctypes.sizeof(layout))
    memory = mmap.mmap(descriptor, 0)
    weakref.finalize(memory, os.close, descriptor)
    return layout.from_buffer(memory), f"/proc/{os.getpid()}/fd/{descriptor}"
