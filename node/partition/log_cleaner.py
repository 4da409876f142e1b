"""Log compaction: the leader finds records that a newer record with the same key supersedes.

As in Kafka's log cleaner, a pass builds a map of each key's newest offset from the uncompacted part of the log,
then sweeps the log from its start. Unlike in Kafka, the result is replicated as commands, so a new leader resumes
where the last pass ended. The work is throttled and runs in a thread, for one partition per node at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from hashlib import blake2b
from heapq import nlargest
from typing import Any, NamedTuple

import structlog

from cluster.model.topic_settings import Settings, TopicSettings
from node.partition.context import PartitionContext
from node.partition.mailbox import Submit
from node.records.decompress import BATCH_OPEN_BYTES
from node.records.entries import Command, batch_of
from node.state.compaction import GAPS_MAX, packed
from node.state.machine import PartitionState
from node.structures.ranges import Range, Ranges, extend, intersect, tidy
from plait.wire.batch import Record, open_body, placed_records, read_header
from plait.wire.errors import BatchInvalid, NotLeader, PlaitError, Unavailable
from replication.machine.interface import Entry
from replication.runtime.actor import Promise
from replication.storage.log import GroupLog

_logger = structlog.get_logger("plait.compaction")

LANE = "cleaning"
KEYS_MAX = 100_000
"""Maximum keys in a compaction pass's offset map, about 200 bytes each. Later records wait for the next pass."""
PIECE_BYTES = 256 * 1024
"""Log bytes that compaction reads per step."""
WORK_PERCENT = 25
"""Percentage of time that a compaction pass works; it sleeps for the rest."""
DIRTY_PERCENT = 30
"""Percentage of uncompacted records in a partition that triggers a compaction pass."""
PASS_INTERVAL_MS = 1_000
"""Minimum interval between compaction passes over a partition."""
PASS_REST_MS = 3_600_000
"""Interval after which any new record triggers a compaction pass; also the delay after an incomplete pass."""
KEY_BYTES = 16
"""Keys of at least this length are stored in the offset map as a hash of this length."""


class Piece(NamedTuple):
    """The log entries read in one compaction step."""

    entries: Sequence[Entry]
    kept: Ranges
    """The offsets in the chunk that have not been compacted away."""
    behind: int
    """The offset after the chunk."""
    aborted: list[Range]
    """Batches of aborted transactions, which are left out of `entries`."""


class Swept(NamedTuple):
    """The removable records found in one chunk."""

    gone: list[Range]
    tombstones: int
    """The number of tombstones that are kept."""


class Keys:
    """The newest offset of each key, up to a bounded number of keys."""

    def __init__(self, limit: int) -> None:
        self._newest: dict[bytes, int] = {}
        self._limit = limit
        self.full = False

    def learn(self, piece: Piece, before: int) -> int:
        """Index the chunk's keys below offset `before`, and return the first offset not indexed. Blocking."""
        newest, limit = self._newest, self._limit
        for record in _records(piece, before):
            key = _short(record.key)
            if key is None:
                continue
            if len(newest) >= limit and key not in newest:
                self.full = True
                return record.offset
            newest[key] = record.offset
        return min(piece.behind, before)

    def sweep(self, piece: Piece, before: int, ripe: int) -> Swept:
        """Find superseded records below `before` and tombstones below `expired_before`. Blocking."""
        gone: list[Range] = []
        tombstones = 0
        for record in _records(piece, before):
            key, offset = _short(record.key), record.offset
            if key is None:
                continue
            if self._newest.get(key, offset) > offset or (record.value is None and offset < ripe):
                extend(gone, offset, offset)
            elif record.value is None:
                tombstones += 1
        return Swept(gone, tombstones)


def _short(key: bytes | None) -> bytes | None:
    return key if key is None or len(key) < KEY_BYTES else blake2b(key, digest_size=KEY_BYTES).digest()


def _records(piece: Piece, before: int) -> Iterator[Record]:
    """Yield the chunk's records below offset `before` that have not been compacted away."""
    kept = piece.kept
    at = 0
    for entry in piece.entries:
        batch = batch_of(entry.payload)
        header = read_header(batch)
        if header.is_control:
            continue
        try:
            records = list(placed_records(open_body(batch, header, BATCH_OPEN_BYTES), header))
        except BatchInvalid:  # keep an undecodable batch; leave the error to the consumer
            continue
        for record in records:
            if record.offset >= before:
                return
            while at < len(kept) and kept[at][1] < record.offset:
                at += 1
            if at < len(kept) and kept[at][0] <= record.offset:
                yield record


class Cleaner:
    """Compacts one partition while this replica leads."""

    def __init__(
        self,
        name: str,
        state: PartitionState,
        log: GroupLog,
        context: PartitionContext,
        post: Callable[[Submit], None],
        done: Callable[[], None],
    ) -> None:
        """`post` sends to the partition's mailbox. `done` is called after each pass, when `due_ms` may have
        changed.
        """
        self._name = name
        self._settings = TopicSettings()
        self._state = state
        self._log = log
        self._tasks = context.tasks
        self._clock = context.clock
        self._turns = context.cleaning
        self._post = post
        self._done = done
        self._term = 0
        self._running = False
        self._not_before_ms = 0
        self._ripened = 0  # tombstones below this offset have been removed
        self._asked: Promise[Any] | None = None  # the result of the last submitted command

    def go_by(self, settings: Settings) -> bool:
        """Apply the topic's settings, and return whether compaction is enabled."""
        before = self._compacts
        self._settings = settings if isinstance(settings, TopicSettings) else TopicSettings()
        if self._compacts and not before:
            self._not_before_ms = 0
        return self._compacts

    @property
    def _compacts(self) -> bool:
        return self._settings.cleanup != "delete"

    def begin(self, term: int) -> None:
        """Start working as the leader of `term`, or stop if `term` is 0."""
        self._term = term
        self._ripened = self._not_before_ms = 0
        if self._asked is not None:
            self._asked.reject(NotLeader(f"this node is no longer the leader of {self._name}"))

    def look(self, stamp_ms: int) -> None:
        """Start a compaction pass if one is due."""
        due_ms = self.due_ms(stamp_ms)
        if due_ms is not None and due_ms <= stamp_ms:
            self._running = True
            self._tasks.spawn(f"{self._name}/compaction", self._run, self._term, stamp_ms)

    def due_ms(self, stamp_ms: int) -> int | None:
        """Return the log time at which a pass is next due, or None if one is running or there is no work."""
        if self._running or not self._compacts:
            return None
        state, compacted = self._state, self._state.compacted
        times: list[int] = []
        first, lag_ms = max(compacted.until, state.start_offset), self._settings.compact_lag_ms
        if first < state.readable_next:
            dirty = self._old_enough(stamp_ms) - first
            if dirty * 100 >= (state.backlog_records() or 1) * DIRTY_PERCENT:
                times.append(stamp_ms)
            else:
                last_ms = compacted.passes[-1][1] if compacted.passes else 0
                times.append(max(last_ms + PASS_REST_MS, state.milestones.stored_by_ms(first) + lag_ms))
                if lag_ms:
                    times.append(stamp_ms + max(lag_ms // 8, PASS_INTERVAL_MS))
        if compacted.tombstones:
            times += [
                at_ms + self._settings.tombstone_ms for until, at_ms in compacted.passes if until > self._ripened
            ][:1]
        return max(min(times), self._not_before_ms) if times else None

    def _old_enough(self, stamp_ms: int) -> int:
        """Return the offset below which records are stable and older than the compaction lag."""
        lag_ms = self._settings.compact_lag_ms
        state = self._state
        if not lag_ms:
            return state.readable_next
        return min(state.milestones.trim_point(stamp_ms, lag_ms, None), state.readable_next)

    async def _run(self, term: int, stamp_ms: int) -> None:
        rest_ms = PASS_REST_MS
        try:
            async with self._turns:
                if await self._pass(term, stamp_ms):
                    rest_ms = PASS_INTERVAL_MS
        except PlaitError as error:  # leadership or settings changed, or storage failed (reported separately)
            _logger.info("compaction ended", partition=self._name, reason=str(error))
        finally:
            self._running = False
            self._not_before_ms = stamp_ms + rest_ms if self._term == term else 0
            self._done()

    async def _pass(self, term: int, stamp_ms: int) -> bool:
        """Run one pass. Return False if the gap limit left it incomplete. Raises PlaitError."""
        state, began = self._state, self._settings
        ripe_ms = stamp_ms - began.tombstone_ms
        ripe = state.compacted.ripe(ripe_ms)
        # Always keep the last record, so that readers can reach the end of the log.
        last = state.readable_next - 1
        keys, until = await self._learn(term, self._old_enough(stamp_ms))
        offset, tombstones, left = state.start_offset, 0, 0
        while (piece := await self._read(term, offset, until)) is not None:
            offset = piece.behind
            swept = await self._work(keys.sweep, piece, until, min(ripe, last))
            tombstones += swept.tombstones
            found = tidy((*swept.gone, *(each for each in piece.aborted if each[1] < last)))
            gone = self._fitting(found, piece.kept)
            left += len(found) - len(gone)
            if gone:
                await self._have(term, began, [Command.COMPACT, packed(gone)])
        if left:
            _logger.warning("too many gaps to compact all", partition=self._name, gaps=state.compacted.gaps)
            return False
        await self._have(term, began, [Command.COMPACTED, until, tombstones, ripe_ms])
        self._ripened = ripe
        return True

    async def _learn(self, term: int, until: int) -> tuple[Keys, int]:
        """Build the offset map of the uncompacted records. Also return the offset up to which it is complete."""
        keys = Keys(KEYS_MAX)
        offset = max(self._state.compacted.until, self._state.start_offset)
        until = max(until, offset)
        while not keys.full and (piece := await self._read(term, offset, until)) is not None:
            offset = await self._work(keys.learn, piece, until)
        return keys, offset if keys.full else until

    async def _read(self, term: int, offset: int, until: int) -> Piece | None:
        """Read the next chunk from `offset`. Return None at `until` or if the term has ended."""
        if offset >= until or self._term != term:
            return None
        entries = await self._log.read_marks(offset, PIECE_BYTES)
        if not entries or entries[0].mark >= until:
            return None
        behind = entries[-1].mark + entries[-1].span
        kept, given_up = self._state.compacted.kept(offset, behind - 1), self._state.transactions.aborted
        aborted = [(entry.mark, entry.mark + entry.span - 1) for entry in entries if entry.mark in given_up]
        if aborted:
            entries = [entry for entry in entries if entry.mark not in given_up]
        return Piece(entries, kept, behind, aborted)

    async def _have(self, term: int, began: TopicSettings, command: list[Any]) -> None:
        """Commit a command. Raises PlaitError if the term ended or the settings now keep more than
        `pass_settings`.
        """
        if self._term != term:
            raise NotLeader(f"this node is no longer the leader of {self._name}")
        if not self._compacts:  # records published since then must be kept
            raise Unavailable(f"compaction was disabled for {self._name}")
        if (
            self._settings.compact_lag_ms > began.compact_lag_ms
            or self._settings.tombstone_ms > began.tombstone_ms
        ):
            raise Unavailable(f"compact_lag_ms or tombstone_ms of {self._name} was raised during the pass")
        message = Submit(command)
        self._asked = message.promise
        self._post(message)
        await message.promise.wait()

    async def _work(self, work: Callable[..., Any], *args: Any) -> Any:
        """Run `work` in a thread, then sleep long enough to stay within WORK_PERCENT."""
        began_ns = self._clock.monotonic_ns()
        result = await self._tasks.offload(LANE, partial(work, *args))
        now_ns = self._clock.monotonic_ns()
        await self._clock.sleep_until(now_ns + (now_ns - began_ns) * (100 - WORK_PERCENT) // WORK_PERCENT)
        return result

    def _fitting(self, gone: list[Range], kept: Ranges) -> list[Range]:
        """Select the ranges that fit within GAPS_MAX: those that extend an existing gap, then the longest."""
        found = intersect(gone, list(kept))
        room = GAPS_MAX - self._state.compacted.gaps
        if len(found) <= room:
            return found
        firsts, lasts = {first for first, _ in kept[1:]}, {last for _, last in kept[:-1]}
        longer = [each for each in found if each[0] in firsts or each[1] in lasts]
        others = [each for each in found if each[0] not in firsts and each[1] not in lasts]
        return sorted(longer + nlargest(max(0, room), others, key=lambda each: each[1] - each[0]))
