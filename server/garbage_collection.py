"""Paces Python's garbage collector in the broker process.

A full collection stalls the node in proportion to its heap. On a small heap the interpreter runs them as it likes.
On a large one they are rare, and the peers are told first, so that they do not take the stall for a failure.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Awaitable, Callable

YOUNG_THRESHOLD_OBJECTS = 50_000
"""Net allocations between collections of the youngest generation.

The collector cannot stay off, because closed connections and deleted queues leave reference cycles.
"""
SMALL_HEAP_BLOCKS = 700_000
"""The heap counts as small until it has grown by this many blocks since startup."""
NEVER = (1 << 31) - 1
"""A threshold that is not reached."""
COLLECTIONS_BETWEEN_FULL = 1_000
GROWTH_BETWEEN_FULL = 1.25
"""The factor by which the heap must grow before the next full collection. The interpreter uses the same."""
CHECK_S = 10.0
ANNOUNCE_S = 0.1
"""Time for the announcement to leave this node."""


def enable() -> None:
    """Enable garbage collection, exempting the long-lived objects created during startup."""
    gc.freeze()
    small_blocks = sys.getallocatedblocks() + SMALL_HEAP_BLOCKS

    def pace(phase: str, _: object) -> None:
        if phase == "stop":  # a collection has just ended
            is_small = sys.getallocatedblocks() < small_blocks
            # With 0, the interpreter runs a full collection whenever the heap has grown enough. With NEVER, it
            # runs none, and `collect_large_heap` takes over.
            full_threshold = 0 if is_small else NEVER
            gc.set_threshold(YOUNG_THRESHOLD_OBJECTS, 1, full_threshold)

    pace("stop", None)  # sets the first thresholds
    gc.callbacks.append(pace)
    gc.enable()


async def collect_large_heap(sleep: Callable[[float], Awaitable[None]], announce: Callable[[], None]) -> None:
    """Run the full collections that `enable` keeps the interpreter from running. Never returns."""
    kept_blocks = 0  # the heap's size after the last full collection here
    while True:
        await sleep(CHECK_S)
        if _is_full_collection_due(kept_blocks):
            announce()
            await sleep(ANNOUNCE_S)
            gc.collect()
            kept_blocks = sys.getallocatedblocks()


def _is_full_collection_due(kept_blocks: int) -> bool:
    _, _, full_threshold = gc.get_threshold()
    if full_threshold != NEVER:  # a small heap, or an interpreter that collects in increments
        return False
    _, _, collections_since_full = gc.get_count()
    if collections_since_full < COLLECTIONS_BETWEEN_FULL:
        return False
    return sys.getallocatedblocks() > kept_blocks * GROWTH_BETWEEN_FULL
