"""Filtered fetch: scans a topic until records match, the scan limit is reached or the wait expires."""

from __future__ import annotations

from collections.abc import Callable

from node.partition.reading.fetch import Fetched
from node.records.filtering import Scan, filter_batch, matcher_of
from plait.wire.batch import read_header
from plait.wire.filters import Filter
from replication.runtime.environment import NS_PER_MS, Buffer, Clock, Tasks
from replication.runtime.promise import Promise

SCAN_BYTES = 8 << 20
"""Decompressed bytes after which a request stops scanning and responds, even without a match."""

FetchFrom = Callable[[int, int], Promise[Fetched]]
"""Fetches batches, given (offset, wait_ms)."""


async def fetch_filtered(
    fetch: FetchFrom,
    record_filter: Filter,
    offset: int,
    max_bytes: int,
    wait_ms: int,
    clock: Clock,
    tasks: Tasks | None = None,
) -> Fetched:
    """Return about `max_bytes` of matching records from `offset`. Raises PlaitError.

    The result's `next_offset` follows the last scanned record, whether or not it matched.
    """
    matcher = matcher_of(record_filter)
    deadline_ns = clock.monotonic_ns() + wait_ms * NS_PER_MS
    scan = Scan(clock, tasks)
    while True:
        left_ms = max(0, (deadline_ns - clock.monotonic_ns()) // NS_PER_MS)
        found = await fetch(offset, left_ms).wait()
        batches: list[Buffer] = []
        remaining_bytes = max_bytes
        for batch in found.batches:
            header = read_header(batch)
            matching, offset = await filter_batch(batch, matcher, offset, remaining_bytes, scan)
            if matching is not None:
                batches.append(matching)
                remaining_bytes -= len(matching)
            if remaining_bytes <= 0 or offset <= header.last_offset or scan.decoded_bytes >= SCAN_BYTES:
                break  # the next request continues from here
        else:
            offset = max(offset, found.next_offset)  # skip compacted and aborted records
        if batches or not found.batches or scan.decoded_bytes >= SCAN_BYTES or clock.monotonic_ns() >= deadline_ns:
            return Fetched(found.start_offset, found.end_offset, offset, batches)
