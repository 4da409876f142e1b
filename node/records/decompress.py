"""Opening a batch, whose records may be a thousand times as large as what is stored: in a thread if it takes long.

batch ──few bytes and records──> opened here, in less than 5 ms
      └─more, or damaged───────> opened by a thread, while everybody else is served
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from plait.wire.errors import BatchInvalid
from plait.wire.records import OPEN_BYTES_MAX
from replication.runtime.environment import Tasks

T = TypeVar("T")

BATCH_OPEN_BYTES = OPEN_BYTES_MAX
"""Decompressed size up to which a node reads a stored batch, whatever its settings are now."""
OPEN_HERE_BYTES = 128 << 10
"""Decompressed bytes up to which a batch is opened without a thread."""
OPEN_HERE_RECORDS = 10_000
"""Records up to which it is."""
LANE = "opening"


def open_here(work: Callable[[int], T], records: int) -> T | None:
    """What `work` makes of a batch with so many records, given how many bytes it may have when it is opened; None:
    that takes long, or it is damaged. Then `open_aside` knows."""
    if records > OPEN_HERE_RECORDS:
        return None
    try:
        return work(OPEN_HERE_BYTES)
    except BatchInvalid:
        return None


async def open_aside(tasks: Tasks, work: Callable[[int], T]) -> T:
    """The same by a thread. Raises BatchInvalid."""
    return await tasks.offload(LANE, lambda: work(BATCH_OPEN_BYTES))
