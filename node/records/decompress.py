"""Decode small batches inline (under 5 ms), and large or damaged ones in a thread.

A batch can decompress to a thousand times its stored size, so the inline attempt has an output limit.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from plait.wire.errors import BatchInvalid
from plait.wire.records import OPEN_BYTES_MAX
from replication.runtime.environment import Tasks

T = TypeVar("T")

BATCH_OPEN_BYTES = OPEN_BYTES_MAX
"""Maximum decompressed size of a stored batch, independent of the node's current settings."""
OPEN_HERE_BYTES = 128 << 10
"""Maximum decompressed size of a batch decoded on the event loop."""
OPEN_HERE_RECORDS = 10_000
"""Maximum records in a batch decoded on the event loop."""
LANE = "opening"


def open_here(work: Callable[[int], T], records: int) -> T | None:
    """Call `work` with the inline decompression limit, and return its result.

    Returns None if the batch is too large or damaged. Use `decode_in_thread` in that case.
    """
    if records > OPEN_HERE_RECORDS:
        return None
    try:
        return work(OPEN_HERE_BYTES)
    except BatchInvalid:
        return None


async def open_aside(tasks: Tasks, work: Callable[[int], T]) -> T:
    """Call `work` in a thread with the full decompression limit. Raises BatchInvalid."""
    return await tasks.offload(LANE, lambda: work(BATCH_OPEN_BYTES))
