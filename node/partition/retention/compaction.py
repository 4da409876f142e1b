"""Log compaction: the leader finds records that a newer record with the same key supersedes.

As in Kafka's log cleaner, a pass builds a map of each key's newest offset from the uncompacted part of the log,
then sweeps the log from its start. Unlike in Kafka, the result is replicated as commands, so a new leader resumes
where the last pass ended. The work is throttled and runs in a thread, for one partition per node at a time.

Rule: a pass removes a record only if a newer committed record has its key, if it is a tombstone that a pass saw at
least `tombstone_ms` ago, or if its transaction was aborted. It keeps the last stable record and all after it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from typing import Any, NamedTuple
from zlib import crc32

import structlog

from cluster.model.kafka_configs import SegmentRules
from cluster.model.topic_settings import Settings, TopicSettings
from node.migrations.gap_limit import GapLimit
from node.partition.context import PartitionContext
from node.partition.kafka.segments import KafkaSegments
from node.partition.mailbox import Submit
from node.partition.retention.topic_retention import trim_steps
from node.records.entries import batch_of
from node.records.rewrite import shrink_entry
from node.records.tiered_log import RecordLog
from node.state.commands import retention
from node.state.compaction import pack_ranges
from node.state.machine import PartitionState
from node.structures.ranges import Range, extend, intersect, normalize
from plait.wire import Buffer
from plait.wire.batch import BatchHeader, Record, checked_records, read_header, sections
from plait.wire.errors import BatchInvalid, NotLeader, PlaitError, Unavailable
from replication.machine.interface import Entry
from replication.runtime.pacing import DutyCycle
from replication.runtime.promise import Promise
from replication.storage.throttle import COMPACTION_LOAD_PERCENT, Job, Throttle

_logger = structlog.get_logger("plait.compaction")

THREAD_QUEUE = "cleaning"
KEYS_MAX = 5_000_000
"""Maximum keys in a compaction pass's offset map, about 35 bytes each. Later records wait for the next pass."""
CHUNK_BYTES = 256 * 1024
"""Log bytes that compaction reads per step."""
WORK_PERCENT = 25
"""Percentage of time that a compaction pass works; it sleeps for the rest."""
BEHIND_RECORDS = 100_000
"""With at least this many uncompacted records, a pass works for BEHIND_WORK_PERCENT of the time."""
BEHIND_WORK_PERCENT = 50
DIRTY_PERCENT = 30
"""Percentage of uncompacted records in a partition that triggers a compaction pass."""
PASS_INTERVAL_MS = 1_000
"""Minimum interval between compaction passes over a partition."""
PASS_INTERVAL_MAX_MS = 3_600_000
"""Interval after which any new record triggers a compaction pass; also the delay after a failed pass."""
_CHECKS_PER_LAG = 8  # how often, within `compact_lag_ms`, to look for records that have become old enough
DIGEST_BYTES = 16
"""Length of the hash that stands for a key in the offset map."""
OFFSET_BYTES = 8
BUCKET_KEYS = 12
"""Mean keys per bucket of a full offset map."""


class Chunk(NamedTuple):
    """The log entries read in one compaction step."""

    entries: Sequence[Entry]
    kept: Sequence[Range]
    """The offsets in the chunk that have not been compacted away. `entries` may still contain the others."""
    end: int
    """The offset after the chunk."""
    aborted: list[Range]
    """Batches of aborted transactions, which are left out of `entries`."""


class SweepResult(NamedTuple):
    """The removable records found in one chunk."""

    removable: list[Range]
    tombstones: int
    """The number of tombstones that are kept."""


class OffsetMap:
    """The newest offset of each key, up to a bounded number of keys.

    Each bucket is a byte string of (digest, offset) entries. That takes a quarter of a dict's memory, and neither
    growing nor freeing it blocks the event loop for long.
    """

    def __init__(self, limit: int) -> None:
        self._buckets = [b""] * (limit // BUCKET_KEYS + 1)
        self._room = limit
        self.full = False

    def index(self, chunk: Chunk, before: int) -> int:
        """Index the chunk's keys below offset `before`, and return the first offset not indexed. Blocking."""
        buckets = self._buckets
        for record, digest in _records(chunk, before):
            number = crc32(digest) % len(buckets)
            bucket = buckets[number]
            offset = record.offset.to_bytes(OFFSET_BYTES)
            # Cut the bucket at the key's digest, and join it again with the new offset in place of the old one.
            # For a new key, `head` is the whole bucket and `rest` is empty, so the join appends an entry.
            head, existing_digest, rest = bucket.partition(digest)
            if not existing_digest:
                if not self._room:
                    self.full = True
                    return record.offset
                self._room -= 1
            buckets[number] = b"".join((head, digest, offset, rest[OFFSET_BYTES:]))
        return min(chunk.end, before)

    def sweep(self, chunk: Chunk, before: int, expired_before: int) -> SweepResult:
        """Find superseded records below the offset `before`, and tombstones below `expired_before`. Blocking."""
        removable: list[Range] = []
        tombstones = 0
        buckets = self._buckets
        for record, digest in _records(chunk, before):
            offset = record.offset
            bucket = buckets[crc32(digest) % len(buckets)]
            newest = offset
            position = bucket.find(digest)
            if position >= 0:
                offset_start = position + DIGEST_BYTES
                newest = int.from_bytes(bucket[offset_start : offset_start + OFFSET_BYTES])
            if newest > offset or (record.value is None and offset < expired_before):
                extend(removable, offset, offset)
            elif record.value is None:
                tombstones += 1
        return SweepResult(removable, tombstones)


def _kept_bytes(entries: Sequence[Entry], kept: Sequence[Range]) -> int:
    """Return the size of the batches without the records that compaction removed. Blocking."""
    payloads = (shrink_entry(entry, kept).payload for entry in entries)
    return sum(len(batch_of(payload)) for payload in payloads if payload)


def _records(chunk: Chunk, before: int) -> Iterator[tuple[Record, bytes]]:
    """Yield the chunk's keyed records below offset `before` that are not compacted away, with their digests."""
    kept = iter(chunk.kept)
    # first..last is the current kept range. -1 makes the first record advance to a real one.
    first = -1
    last = -1
    new_hash = blake2b(digest_size=DIGEST_BYTES).copy  # twice as fast as the constructor
    for entry in chunk.entries:
        batch = batch_of(entry.payload)
        header = read_header(batch)
        if header.is_control:
            continue
        for record in _readable_records(batch, header):
            offset = record.offset
            if offset >= before:
                return
            while last < offset:  # advance to the kept range that may contain this record
                # After the last range, the default makes the test below skip all remaining records.
                first, last = next(kept, (before, before))
            if first <= offset and record.key is not None:
                key_hash = new_hash()
                key_hash.update(record.key)
                yield record, key_hash.digest()


def _readable_records(batch: Buffer, header: BatchHeader) -> Iterator[Record]:
    """Yield a batch's records, up to the first section that cannot be decoded.

    Compaction then keeps the rest, and leaves the error to the consumer.
    """
    with suppress(BatchInvalid):
        for body, section in sections(batch, header):
            yield from list(checked_records(body, section))  # `list` checks the whole section first


class LogCleaner:
    """Compacts one partition while this replica leads."""

    def __init__(
        self,
        name: str,
        state: PartitionState,
        log: RecordLog,
        context: PartitionContext,
        post: Callable[[Submit], None],
        done: Callable[[], None],
    ) -> None:
        """`post` sends to the partition's mailbox. `done` is called after each pass, which may change `due_ms`."""
        self._name = name
        self._settings = TopicSettings()
        self._rules: SegmentRules | None = None  # set if the topic emulates Kafka's segments
        self._state = state
        self._log = log
        self._tasks = context.tasks
        self._lock = context.compaction_lock
        self._throttle = context.throttle or Throttle(context.clock)
        self._job: Job | None = None
        self._post = post
        self._done = done
        self._term = 0  # 0 while this replica does not lead
        self._running = False
        self._not_before_ms = 0  # the earliest log time for the next pass
        self._gap_limit = GapLimit()
        self._work_percent = WORK_PERCENT
        self._duty_cycle = DutyCycle(context.clock, lambda: self._work_percent)
        self._tombstones_removed_before = 0  # tombstones below this offset have been removed
        self._submitted: Promise[Any] | None = None  # the result of the last submitted command

    def apply_settings(self, settings: Settings) -> bool:
        """Apply the topic's settings, and return whether compaction is enabled."""
        before = self._compacts
        self._settings = settings if isinstance(settings, TopicSettings) else TopicSettings()
        self._rules = settings.rules.segments
        if self._compacts != before:
            self._not_before_ms = 0
        return self._compacts

    @property
    def _compacts(self) -> bool:
        return self._settings.cleanup != "delete"

    def set_term(self, term: int) -> None:
        """Start working as the leader of `term`, or stop if `term` is 0."""
        self._term = term
        self._tombstones_removed_before = 0
        self._not_before_ms = 0
        if self._submitted is not None:
            self._submitted.reject(NotLeader(f"this node is no longer the leader of {self._name}"))

    def poll(self, log_time_ms: int) -> None:
        """Lift the gap limit and start a compaction pass, if they are due."""
        if self._gap_limit.lift_due_ms(self._state, log_time_ms) == log_time_ms:
            self._post(Submit(self._gap_limit.lift(log_time_ms)))
        due_ms = self._pass_due_ms(log_time_ms)
        if due_ms is not None and due_ms <= log_time_ms:
            self._running = True
            self._tasks.spawn(f"{self._name}/compaction", self._run, self._term, log_time_ms)

    def due_ms(self, log_time_ms: int) -> int | None:
        """Return the log time at which `poll` next has work, or None."""
        lift_ms = self._gap_limit.lift_due_ms(self._state, log_time_ms)
        return self._pass_due_ms(log_time_ms) if lift_ms is None else lift_ms

    def _pass_due_ms(self, log_time_ms: int) -> int | None:
        """Return the log time at which a pass is next due, or None if one is running or there is no work."""
        if self._running or not self._compacts:
            return None
        state = self._state
        compacted = self._state.compaction
        times: list[int] = []  # one for each reason to start a pass; the earliest counts
        # Earlier passes have compacted the log up to `compacted.until`. The records from there on are dirty.
        # `compacted.passes` lists those passes, oldest first, as (offset reached, log time).
        first = max(compacted.until, state.start_offset)
        lag_ms = self._settings.compact_lag_ms
        if self._rules is not None:
            return self._kafka_due_ms(KafkaSegments(state, self._rules), first, log_time_ms)
        if first < state.last_stable_offset:
            dirty = self._cleanable_end(log_time_ms) - first
            if dirty * 100 >= (state.backlog_records() or 1) * DIRTY_PERCENT:
                times.append(log_time_ms)
            else:
                # Too few are dirty. A pass is still due once PASS_INTERVAL_MAX_MS has passed since the last one,
                # and the first dirty record is older than the lag.
                last_pass_ms = 0
                if compacted.passes:
                    _, last_pass_ms = compacted.passes[-1]
                first_cleanable_ms = state.time_index.stored_by_ms(first) + lag_ms
                times.append(max(last_pass_ms + PASS_INTERVAL_MAX_MS, first_cleanable_ms))
                if lag_ms:  # records become cleanable as they age, so check again
                    times.append(log_time_ms + max(lag_ms // _CHECKS_PER_LAG, PASS_INTERVAL_MS))
        if compacted.tombstones:  # a pass is also due when the oldest remaining tombstone may be removed
            for until, pass_ms in compacted.passes:
                if until > self._tombstones_removed_before:  # the oldest pass whose tombstones remain
                    times.append(pass_ms + self._settings.tombstone_ms)
                    break
        return max(min(times), self._not_before_ms) if times else None

    def _kafka_due_ms(self, segments: KafkaSegments, first: int, log_time_ms: int) -> int | None:
        """Like `_pass_due_ms`, with Kafka's rules: only uncompacted records start a pass, never old tombstones."""
        lag_ms = self._settings.compact_lag_ms
        end = segments.cleanable_end(log_time_ms, lag_ms)
        due_ms = segments.compaction_due_ms(first, end)
        if lag_ms and end < segments.cleanable_end(log_time_ms, lag_ms=0):  # the lag holds some records back
            again_ms = log_time_ms + max(lag_ms // _CHECKS_PER_LAG, PASS_INTERVAL_MS)
            due_ms = again_ms if due_ms is None else min(due_ms, again_ms)
        idle_ms = segments.idle_close_ms()  # when the last segment closes without further publishes
        if idle_ms is not None and idle_ms > log_time_ms and first < self._state.last_stable_offset:
            due_ms = idle_ms if due_ms is None else min(due_ms, idle_ms)
        return None if due_ms is None else max(due_ms, log_time_ms, self._not_before_ms)

    def _cleanable_end(self, log_time_ms: int) -> int:
        """Return the offset below which records are stable and older than the compaction lag."""
        lag_ms = self._settings.compact_lag_ms
        state = self._state
        if self._rules is not None:
            return KafkaSegments(state, self._rules).cleanable_end(log_time_ms, lag_ms)
        if not lag_ms:
            return state.last_stable_offset
        return min(state.time_index.trim_point(log_time_ms, lag_ms, None), state.last_stable_offset)

    async def _run(self, term: int, log_time_ms: int) -> None:
        delay_ms = PASS_INTERVAL_MAX_MS  # until the next pass, if this one fails
        try:
            async with self._lock:
                await self._pass(term, log_time_ms)
            delay_ms = PASS_INTERVAL_MS
        except PlaitError as error:  # leadership or settings changed, or storage failed (reported separately)
            _logger.info("compaction ended", partition=self._name, reason=str(error))
        finally:
            self._running = False
            is_same_term = self._term == term  # a new term starts without a delay
            self._not_before_ms = log_time_ms + delay_ms if is_same_term else 0
            self._done()

    async def _pass(self, term: int, log_time_ms: int) -> None:
        """Compact the log once."""
        state = self._state
        pass_settings = self._settings
        tombstone_cutoff_ms = log_time_ms - pass_settings.tombstone_ms
        # Tombstones below this offset were seen by a pass at least `tombstone_ms` ago.
        expired_before = state.compaction.compacted_by(tombstone_cutoff_ms)
        # Always keep the last record, so that readers can reach the end of the log.
        last_offset = state.last_stable_offset - 1
        offset_map, until = await self._build_offset_map(term, self._cleanable_end(log_time_ms))
        # Sweep the log from its start to `until`, which is as far as the offset map reaches.
        offset = state.start_offset
        tombstones = 0
        while (chunk := await self._read(term, offset, until)) is not None:
            offset = chunk.end
            # Nothing supersedes the last record, but it may be an expired tombstone, so exempt it from expiry.
            swept = await self._offload(offset_map.sweep, chunk, until, min(expired_before, last_offset))
            tombstones += swept.tombstones
            # Remove an aborted batch only if all of it lies before both the last record and `until`.
            aborted = [(low, high) for low, high in chunk.aborted if high < min(last_offset, until)]
            obsolete = normalize((*swept.removable, *aborted))
            to_remove = intersect(obsolete, list(chunk.kept))
            if to_remove:
                _, highest = to_remove[-1]
                assert highest < until, "a pass must not remove a record beyond its offset map"
                await self._submit(term, pass_settings, retention.compact(pack_ranges(to_remove), lift_limit=True))
        await self._submit(term, pass_settings, retention.compacted(until, tombstones, tombstone_cutoff_ms))
        self._tombstones_removed_before = expired_before
        await self._trim_to_size(term, pass_settings, until)

    async def _trim_to_size(self, term: int, pass_settings: TopicSettings, until: int) -> None:
        """Apply `retention_bytes` to the size after compaction, as Kafka does. This reads the log again."""
        state = self._state
        limit_bytes = pass_settings.retention_bytes
        rules = self._rules
        # This is only for a topic that emulates Kafka's segments, and that both compacts and deletes by size.
        if rules is None or limit_bytes is None or pass_settings.cleanup == "compact":
            return
        if state.mirror.is_locked:
            return  # as for any retention, see `Retention.trim`
        limit_bytes += rules.segment_bytes  # Kafka removes only whole segments, so it may keep one more
        if state.time_index.live_bytes <= limit_bytes:
            return
        offset = state.start_offset
        start_offset = state.start_offset
        sizes: list[tuple[int, int]] = []  # (end offset, bytes) of each chunk
        while (chunk := await self._read(term, offset, until)) is not None:
            offset = chunk.end
            sizes.append((offset, await self._offload(_kept_bytes, chunk.entries, chunk.kept)))
        # Trim the oldest chunks for as long as what remains still reaches the limit.
        uncompacted_bytes = state.time_index.bytes_between(offset, state.next_offset)
        rest_bytes = sum(size for _, size in sizes) + uncompacted_bytes
        for end, size_bytes in sizes:
            rest_bytes -= size_bytes
            if rest_bytes < limit_bytes:
                break
            start_offset = min(end, until)
        for step in trim_steps(state, start_offset):
            if self._settings == pass_settings:
                await self._submit(term, pass_settings, retention.trim(step))

    async def _build_offset_map(self, term: int, until: int) -> tuple[OffsetMap, int]:
        """Build the offset map of the uncompacted records. Also return the offset up to which it is complete."""
        offset = max(self._state.compaction.until, self._state.start_offset)
        until = max(until, offset)
        keys = OffsetMap(min(KEYS_MAX, until - offset))
        self._work_percent = BEHIND_WORK_PERCENT if until - offset >= BEHIND_RECORDS else WORK_PERCENT
        while not keys.full:
            chunk = await self._read(term, offset, until)
            if chunk is None:
                break
            offset = await self._offload(keys.index, chunk, until)
        complete_until = offset if keys.full else until
        return keys, complete_until

    async def _read(self, term: int, offset: int, until: int) -> Chunk | None:
        """Read the next chunk from `offset`. Return None at `until` or if the term has ended."""
        if offset >= until or self._term != term:
            return None
        self._job = self._job or Job(self._throttle, COMPACTION_LOAD_PERCENT, self._throttle.is_low_on_space)
        entries = await self._job.read(partial(self._log.read_from_offset, offset), CHUNK_BYTES)
        if not entries or entries[0].base_offset >= until:
            return None
        end = entries[-1].base_offset + entries[-1].record_count
        kept = self._state.compaction.kept(offset, end - 1)
        aborted_offsets = self._state.transactions.aborted
        # A batch is tested by its last offset, because the start offset may lie inside it.
        aborted: list[Range] = []
        committed: list[Entry] = []
        for entry in entries:
            last = entry.base_offset + entry.record_count - 1
            if last in aborted_offsets:
                aborted.append((entry.base_offset, last))
            else:
                committed.append(entry)
        if aborted:
            entries = committed
        return Chunk(entries, kept, end, aborted)

    async def _submit(self, term: int, pass_settings: TopicSettings, command: list[Any]) -> None:
        """Commit a compaction command. Raises PlaitError if a leader or settings change made the pass invalid."""
        if self._term != term:
            raise NotLeader(f"this node is no longer the leader of {self._name}")
        if not self._compacts:  # records published since then must be kept
            raise Unavailable(f"compaction was disabled for {self._name}")
        if (
            self._settings.compact_lag_ms > pass_settings.compact_lag_ms
            or self._settings.tombstone_ms > pass_settings.tombstone_ms
        ):
            raise Unavailable(f"compact_lag_ms or tombstone_ms of {self._name} was raised during the pass")
        if self._rules != pass_settings.rules.segments:
            raise Unavailable(f"the segment configs of {self._name} changed during the pass")
        message = Submit(command)
        self._submitted = message.promise
        self._post(message)
        await message.promise.wait()

    async def _offload(self, work: Callable[..., Any], *args: Any) -> Any:
        return await self._duty_cycle.run(self._tasks.offload(THREAD_QUEUE, partial(work, *args)))
