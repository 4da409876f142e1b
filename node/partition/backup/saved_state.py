"""A replica's state at one moment, and the log entries that it refers to."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Container, Sequence
from functools import partial

import trio
from msgspec import Struct

from node.partition.backup.dead_letter_origins import origin_of
from node.partition.context import PartitionContext
from node.records.entries import (
    HAS_ATTRIBUTES,
    HAS_PRODUCERS,
    KIND_BATCH,
    batch_of,
    encode_batch,
    read_envelope,
    read_stamp,
)
from node.records.redis.stream_ids import BatchIds
from node.records.tiered_log import RecordLog, TieredLog
from node.state.forward_dedup import NO_FORWARD_ID
from node.state.machine import PartitionState
from node.structures.paged_ranges import paged
from plait.backup_protocol.pages import PAGE_BATCHES, PAGE_BYTES, PageBatch
from plait.backup_protocol.tiers import NO_TIER, Tier
from plait.wire.batch import read_header
from plait.wire.errors import StorageDamaged
from replication.machine.interface import Entry, Range, Steps
from replication.machine.time_slice import TimeSlice
from replication.runtime.environment import Clock
from replication.storage.log import GroupLog

Committed = Container[tuple[int, int]]
"""The (producer id, serial) of transactions whose commit is decided."""


def _unchanged(entry: Entry) -> PageBatch:
    return PageBatch(entry.base_offset, entry.record_count, bytes(entry.payload))


class SavedState:
    """Its owner keeps the entries on disk, with `with_pinned`."""

    def __init__(
        self,
        steps: Steps[tuple[bytes, int]],
        log: RecordLog | None = None,
        live: Sequence[Range] = (),
        end: int = 0,
        convert: Callable[[Entry], PageBatch] = _unchanged,
        tier: Tier = NO_TIER,
    ) -> None:
        self._encoded: Steps[tuple[bytes, int]] | tuple[bytes, int] = steps
        self._lock = trio.Lock()
        self._log = log
        self._convert = convert
        self.live = paged(live)
        self.end = end
        self.tier = tier

    async def encoded(self, clock: Clock) -> tuple[bytes, int]:
        """Return the encoded state, and the number of its messages, offsets or strings."""
        async with self._lock:
            found: tuple[bytes, int] = await TimeSlice(clock).finish(self._encoded)
            self._encoded = found
            return found

    async def read(self, name: str, offset: int, end: int, clock: Clock) -> tuple[list[PageBatch], int, bool]:
        """Return a page of the live batches from `offset`, their live records, and whether they reach `end`."""
        batches: list[PageBatch] = []
        live, records, size_bytes = self.live, 0, 0
        time_slice = TimeSlice(clock)
        while self._log is not None and (at := bisect_left(live, offset, key=lambda each: each[1])) < len(live):
            if (offset := max(offset, live[at][0])) >= end:
                break
            if size_bytes >= PAGE_BYTES:
                return batches, records, False
            entries = await self._log.read_from_offset(offset, PAGE_BYTES - size_bytes)
            if not entries or entries[0].base_offset > offset:
                raise StorageDamaged(f"{name} lacks the message at offset {offset}")
            for entry in entries:
                await time_slice.maybe_yield()
                offset = entry.base_offset + entry.record_count
                if entry.base_offset >= end or not (count := live.count_within(entry.base_offset, offset - 1)):
                    continue
                size_bytes += len(entry.payload)
                if batches and (size_bytes > PAGE_BYTES or len(batches) == PAGE_BATCHES):
                    return batches, records, False
                batches.append(self._convert(entry))
                records += count
        return batches, records, True


def with_pinned(saved: Sequence[SavedState], live: Sequence[Range]) -> Sequence[Range]:
    """Add the offsets that a replica's saved states need, the oldest first, to its `live` offsets."""
    if not saved:
        return live
    oldest, end = saved[0], saved[-1].end  # offsets never become live again, so it covers the others below its end
    pinned = oldest.live.copy()
    pinned.remove_below(oldest.tier.end)
    pinned.add([(oldest.end, end - 1)])
    pinned.replace_from(end, paged(live))
    return pinned


def save_partition(
    state: PartitionState, log: GroupLog, context: PartitionContext, committed: Committed
) -> SavedState:
    """Save a state in which the commits of the `committed` transactions have begun. An import completes them."""
    undecided = ((key, each) for key, each in state.transactions.open.items() if each.committed is None)
    decided = [each for producer_id, each in undecided if (producer_id, each.epoch) in committed]
    for each in decided:
        each.committed = True
    frozen = state.frozen()
    for each in decided:
        each.committed = None
    live, end = paged(state.retained_entries()), state.next_offset

    def steps() -> Steps[tuple[bytes, int]]:
        return (yield from frozen), live.count_within(0, end - 1)

    source = TieredLog(log, _Frozen(state.tier), context.archive) if state.tier.spans else log
    return SavedState(
        steps(), source, live, end, partial(_page_batch, context if state.is_queue else None), state.tier
    )


class _Frozen(Struct):
    tier: Tier


def latest_of(batches: list[PageBatch]) -> tuple[int, int, bytes]:
    stored_ms, last = max(read_envelope(each.payload).log_time_ms for each in batches), batches[-1]
    timestamp_ms = max(read_header(batch_of(each.payload)).max_timestamp_ms for each in batches)
    ids = BatchIds(Entry(0, 0, KIND_BATCH, last.base_offset, last.record_count, last.payload))
    return stored_ms, timestamp_ms, ids.between(last.end - 1, last.end - 1)[0].to_bytes(16)


def _page_batch(queue_context: PartitionContext | None, entry: Entry) -> PageBatch:
    """Drop the attributes and producers, which the snapshot has, so that the largest batch fits in a frame."""
    envelope, payload = read_envelope(entry.payload), entry.payload
    if envelope.flags & (HAS_ATTRIBUTES | HAS_PRODUCERS):
        payload = encode_batch(envelope.log_time_ms, NO_FORWARD_ID, [batch_of(payload)], stamp=read_stamp(payload))
    origin = None if queue_context is None else origin_of(payload, queue_context)
    return PageBatch(entry.base_offset, entry.record_count, bytes(payload), origin)
