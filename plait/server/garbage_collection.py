"""Paces Python's garbage collector in the broker process.

A full collection stalls the node in proportion to its heap. On a small heap the interpreter runs them as it likes.
On a large one they are rare, and the peers are told first, so that they do not take the stall for a failure.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Awaitable, Callable

YOUNG_THRESHOLD_OBJECTS = 50_000
"""Net allocations between garbage collections. Closed connections and deleted queues are cycles."""
SMALL_HEAP_BLOCKS = 700_000
"""Allocated after startup."""
NEVER = (1 << 31) - 1
"""A threshold that is not reached."""
COLLECTIONS_BETWEEN_FULL = 1_000
GROWTH_BETWEEN_FULL = 1.25
"""As in the interpreter's own rule."""
CHECK_S = 10.0
ANNOUNCE_S = 0.1
"""Time for the announcement to leave this node."""


def enable() -> None:
    """Enable garbage collection, exempting the long-lived objects created during startup."""
    gc.freeze()
    small_blocks = sys.getallocatedblocks() + SMALL_HEAP_BLOCKS

    def pace(phase: str, _: object) -> None:
        if phase == "stop":
            is_small = sys.getallocatedblocks() < small_blocks
            gc.set_threshold(YOUNG_THRESHOLD_OBJECTS, 1, 0 if is_small else NEVER)

    pace("stop", None)
    gc.callbacks.append(pace)
    gc.enable()


async def collect_large_heap(sleep: Callable[[float], Awaitable[None]], announce: Callable[[], None]) -> None:
    """Run the full collections that `enable` keeps the interpreter from running. Never returns."""
    kept_blocks = 0
    while True:
        await sleep(CHECK_S)
        if _is_full_collection_due(kept_blocks):
            announce()
            await sleep(ANNOUNCE_S)
            gc.collect()
            kept_blocks = sys.getallocatedblocks()


def _is_full_collection_due(kept_blocks: int) -> bool:
    if gc.get_threshold()[2] != NEVER:  # a small heap, or an interpreter that collects in increments
        return False
    if gc.get_count()[2] < COLLECTIONS_BETWEEN_FULL:
        return False
    return sys.getallocatedblocks() > kept_blocks * GROWTH_BETWEEN_FULL
