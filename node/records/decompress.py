"""Decode small batches inline (under 5 ms), and large or damaged ones in a thread.

A batch can decompress to a thousand times its stored size, so the inline attempt has an output limit.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from plait.wire.batch.records import DECOMPRESSED_BYTES_MAX
from plait.wire.errors import BatchInvalid
from replication.runtime.environment import Tasks

T = TypeVar("T")

DECODED_BYTES_MAX = DECOMPRESSED_BYTES_MAX
"""Maximum decompressed size of a stored batch, independent of the node's current settings."""
INLINE_BYTES_MAX = 128 << 10
"""Maximum decompressed size of a batch decoded on the event loop."""
INLINE_RECORDS_MAX = 10_000
"""Maximum records in a batch decoded on the event loop."""
THREAD_QUEUE = "opening"


def decode_inline(work: Callable[[int], T], records: int) -> T | None:
    """Call `work` with the inline decompression limit, and return its result.

    Returns None if the batch is too large or damaged. Use `decode_in_thread` in that case.
    """
    if records > INLINE_RECORDS_MAX:
        return None
    try:
        return work(INLINE_BYTES_MAX)
    except BatchInvalid:
        return None


async def decode_in_thread(tasks: Tasks, work: Callable[[int], T]) -> T:
    """Call `work` in a thread with the full decompression limit. Raises BatchInvalid."""
    return await tasks.offload(THREAD_QUEUE, lambda: work(DECODED_BYTES_MAX))
