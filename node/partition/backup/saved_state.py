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
from plait.wire.backup.pages import PAGE_BATCHES, PAGE_BYTES, PageBatch
from plait.wire.backup.tiers import NO_TIER, Tier
from plait.wire.batch import read_header
from plait.wire.errors import StorageDamaged
from replication.machine.interface import Entry, Range, Steps
from replication.machine.time_slice import TimeSlice
from replication.runtime.environment import Clock
from replication.storage.log import GroupLog

Committed = Container[tuple[int, int]]
"""The transactions whose commit is decided, as (producer id, serial). A serial packs the producer's epoch with the
transaction's number.
"""


def _last_offset(offsets: Range) -> int:
    _, last = offsets
    return last


def _unchanged(entry: Entry) -> PageBatch:
    return PageBatch(entry.base_offset, entry.record_count, bytes(entry.payload))


class SavedState:
    """A snapshot for a backup, with access to the records that were "live" (still needed) when it was taken.

    The owner must keep those records on disk, by passing the replica's live offsets through `with_pinned`.
    Replicas that store committed offsets or Redis strings use this class too.
    """

    def __init__(
        self,
        steps: Steps[tuple[bytes, int]],
        log: RecordLog | None = None,
        live: Sequence[Range] = (),
        end: int = 0,
        convert: Callable[[Entry], PageBatch] = _unchanged,
        tier: Tier = NO_TIER,
    ) -> None:
        # Encoding is lazy. This holds a generator at first, which `encoded` runs and replaces with its result.
        self._encoded: Steps[tuple[bytes, int]] | tuple[bytes, int] = steps
        self._lock = trio.Lock()
        self._log = log
        self._convert = convert
        self.live = paged(live)
        self.end = end
        """The log's next offset when the state was saved."""
        self.tier = tier
        """The offsets that were only in the archive at that time."""

    async def encoded(self, clock: Clock) -> tuple[bytes, int]:
        """Return the encoded state, and how many messages, committed offsets or Redis strings it has."""
        async with self._lock:
            # `finish` runs the steps, or returns an earlier result as it is.
            result: tuple[bytes, int] = await TimeSlice(clock).finish(self._encoded)
            self._encoded = result
            return result

    async def read(self, name: str, offset: int, end: int, clock: Clock) -> tuple[list[PageBatch], int, bool]:
        """Read a page of the batches from `offset` that have live records.

        Returns the batches, the number of their live records, and whether none remain before `end`.
        """
        batches: list[PageBatch] = []
        live = self.live
        records = 0
        size_bytes = 0
        time_slice = TimeSlice(clock)
        if self._log is None:
            return batches, records, True
        while True:
            # Skip ahead to the next live offset, in the first live range that ends at or after `offset`.
            position = bisect_left(live, offset, key=_last_offset)
            if position == len(live):
                break
            first_live, _ = live[position]
            offset = max(offset, first_live)
            if offset >= end:
                break
            if size_bytes >= PAGE_BYTES:
                return batches, records, False
            entries = await self._log.read_from_offset(offset, PAGE_BYTES - size_bytes)
            if not entries or entries[0].base_offset > offset:
                raise StorageDamaged(f"{name} lacks the message at offset {offset}")
            for entry in entries:
                await time_slice.maybe_yield()
                offset = entry.base_offset + entry.record_count
                if entry.base_offset >= end:
                    continue
                count = live.count_within(entry.base_offset, offset - 1)
                if not count:
                    continue
                size_bytes += len(entry.payload)
                # The first batch is always taken, however large it is.
                if batches and (size_bytes > PAGE_BYTES or len(batches) == PAGE_BATCHES):
                    return batches, records, False
                batches.append(self._convert(entry))
                records += count
        return batches, records, True


def with_pinned(saved: Sequence[SavedState], live: Sequence[Range]) -> Sequence[Range]:
    """Return a replica's `live` offsets plus those that its `saved` states, listed oldest first, still need."""
    if not saved:
        return live
    # The result has three parts: below `oldest.end`, from there to the newest state's `end`, and after that.
    # For the first part, `oldest.live` is enough. It includes whatever a later state needs there, because an
    # offset that has stopped being live never becomes live again.
    oldest = saved[0]
    end = saved[-1].end
    pinned = oldest.live.copy()
    pinned.remove_below(oldest.tier.end)  # older records are read from the archive
    pinned.add([(oldest.end, end - 1)])  # keep all that arrived between the oldest and the newest state
    pinned.replace_from(end, paged(live))  # after the newest state, keep only what the replica needs
    return pinned


def save_partition(
    state: PartitionState, log: GroupLog, context: PartitionContext, committed: Committed
) -> SavedState:
    """Save a partition's state for a backup.

    The coordinator may have decided to commit transactions that are still open here. Those in `committed` are
    saved as committing, and an import completes them.
    """
    decided = []
    for producer_id, transaction in state.transactions.open.items():
        if transaction.committed is None and (producer_id, transaction.serial) in committed:
            decided.append(transaction)
    # Mark them only while the copy is taken: the replicated state itself must not change.
    for transaction in decided:
        transaction.committed = True
    encoding_steps = state.frozen()  # copies the state now, and encodes it later
    for transaction in decided:
        transaction.committed = None
    live = paged(state.retained_entries())
    end = state.next_offset

    def steps() -> Steps[tuple[bytes, int]]:
        snapshot = yield from encoding_steps
        return snapshot, live.count_within(0, end - 1)

    source = TieredLog(log, _SavedTier(state.tier), context.archive) if state.tier.spans else log
    queue_context = context if state.is_queue else None
    convert = partial(_page_batch, queue_context)
    return SavedState(steps(), source, live, end, convert, state.tier)


class _SavedTier(Struct):
    """Stands in for the partition's state, so that reads use the archived ranges as they were when saved."""

    tier: Tier


def latest_of(batches: list[PageBatch]) -> tuple[int, int, bytes]:
    """Return the batches' latest log time, their highest record timestamp, and their last Redis stream ID."""
    stored_ms = max(read_envelope(batch.payload).log_time_ms for batch in batches)
    last = batches[-1]
    timestamp_ms = max(read_header(batch_of(batch.payload)).max_timestamp_ms for batch in batches)
    # The entry's Raft index and term do not affect the IDs, so both are 0.
    ids = BatchIds(Entry(0, 0, KIND_BATCH, last.base_offset, last.record_count, last.payload))
    last_id = ids.between(last.end - 1, last.end - 1)[0]
    return stored_ms, timestamp_ms, last_id.to_bytes(16)


def _page_batch(queue_context: PartitionContext | None, entry: Entry) -> PageBatch:
    """Convert a log entry for a backup.

    An entry is a record batch in an *envelope* of broker data. The envelope's attributes and producers are left
    out, so that the largest batch fits in a frame. The snapshot has them.

    `queue_context` is None for a topic. A queue needs it to look up where a batch of dead letters came from.
    """
    envelope = read_envelope(entry.payload)
    payload = entry.payload
    if envelope.flags & (HAS_ATTRIBUTES | HAS_PRODUCERS):
        payload = encode_batch(envelope.log_time_ms, NO_FORWARD_ID, [batch_of(payload)], stamp=read_stamp(payload))
    origin = None if queue_context is None else origin_of(payload, queue_context)
    return PageBatch(entry.base_offset, entry.record_count, bytes(payload), origin)
