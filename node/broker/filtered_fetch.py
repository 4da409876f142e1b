"""Reading a topic through a filter: only records that match are given out, and how far was looked in any case.

fetch ──batches──> those that match ──some, or enough was looked at, or the time is over──> answer
   ^                  └─none─┐
   └─────────────────────────┘
"""

from __future__ import annotations

from collections.abc import Callable

from node.partition.fetch import Fetched
from node.records.filtering import Turns, matcher_of, wanted_of
from plait.wire.batch import read_header
from plait.wire.filters import Filter
from replication.runtime.actor import Promise
from replication.runtime.environment import Buffer, Clock, Tasks

LOOK_BYTES = 8 << 20
"""Bytes of a topic, decompressed, that one request looks at: with these it is answered, if only with how far that
was."""
NS_PER_MS = 1_000_000

FetchFrom = Callable[[int, int], Promise[Fetched]]
"""Batches from an offset on, having waited for so many ms for the first."""


async def fetch_filtered(
    fetch: FetchFrom,
    wanted: Filter,
    offset: int,
    max_bytes: int,
    wait_ms: int,
    clock: Clock,
    tasks: Tasks | None = None,
) -> Fetched:
    """What matches from an offset on, about `max_bytes` of it. `next_offset` is behind all that was looked at.
    `tasks`: see Turns.

    Raises PlaitError.
    """
    matcher = matcher_of(wanted)
    deadline_ns = clock.monotonic_ns() + wait_ms * NS_PER_MS
    turns = Turns(tasks)
    while True:
        left_ms = max(0, (deadline_ns - clock.monotonic_ns()) // NS_PER_MS)
        found = await fetch(offset, left_ms).wait()
        batches: list[Buffer] = []
        room_bytes = max_bytes
        for batch in found.batches:
            header = read_header(batch)
            matching, offset = await wanted_of(batch, matcher, offset, room_bytes, turns)
            if matching is not None:
                batches.append(matching)
                room_bytes -= len(matching)
            if room_bytes <= 0 or offset <= header.last_offset or turns.opened_bytes >= LOOK_BYTES:
                break  # the rest, of this batch or behind it, is for the next request
        else:
            offset = max(offset, found.next_offset)  # what was compacted, or given up, came in no batch
        if batches or not found.batches or turns.opened_bytes >= LOOK_BYTES or clock.monotonic_ns() >= deadline_ns:
            return Fetched(found.start_offset, found.end_offset, offset, batches)
