"""Tunes malloc for a process that moves large buffers."""

from __future__ import annotations

import contextlib

MMAP_THRESHOLD_BYTES = 32 << 20
"""malloc serves buffers up to this size from the heap, avoiding a slow mmap call for each."""
TRIM_THRESHOLD_BYTES = 64 << 20
"""Free memory that malloc keeps at the top of the heap instead of returning it to the OS."""
M_TRIM_THRESHOLD = -1
M_MMAP_THRESHOLD = -3
"""glibc's parameter numbers for mallopt(3)."""


def reuse_large_buffers() -> None:
    """Make malloc use the heap for large buffers. By default glibc calls mmap from 128 KiB up, which is slow."""
    import ctypes

    with contextlib.suppress(OSError, AttributeError, TypeError):  # the C library may not be glibc
        library = ctypes.CDLL(None)
        library.mallopt(M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES)
        library.mallopt(M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES)
