"""The leader's side of a run (node/state/commands/redis/runs.py): its look-ups, its entry and its reply.

Most runs need only IDs that no other request can change, and are proposed like any request. Two kinds do not:

- A worker's acks and reads expect certain entries after the group's cursor. If there are others when the run is
  applied, nothing changes, and the run becomes one of the next kind.
- Any other run that reads from a group, names an ID beyond the stream's end, or sets the last ID has the partition
  to itself. The leader holds other requests from the moment at which its log is applied until the run is proposed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple, Protocol

import structlog

from node.partition.leader import PartitionLeader
from node.partition.mailbox import Exclusive, Submit
from node.partition.publish import Publish, PublishHandler
from node.partition.redis.run_lookups import READ_BYTES_MAX, READ_ENTRIES_MAX, Lookups, Needs
from node.partition.redis.stream_group_reads import ReadPipeline, StreamGroupReads, Wakeup
from node.partition.redis.stream_ids import AppendRequest
from node.partition.redis.stream_reader import StreamReader, StreamReplica
from node.records.redis.entry_cache import content_bytes
from node.records.redis.stream_ids import Append, Stamp, StreamEntry
from node.records.tiered_log import RecordLog
from node.state.commands.redis import runs
from node.state.commands.redis.runs import (
    ChangeGroup,
    ExpectedCursor,
    Program,
    ReadGroup,
    ReadRange,
    RunResult,
    Step,
    decode_step,
)
from node.structures.paged_ranges import paged
from node.structures.ranges import Range
from plait.wire.batch import read_header
from plait.wire.errors import OutcomeUnknown, PlaitError, StorageDamaged
from replication.runtime.environment import Tasks
from replication.runtime.promise import Promise, complete, next_round, resolved

_logger = structlog.get_logger("plait.partition")


class StepReply(NamedTuple):
    value: Any
    entries: Sequence[Sequence[Any]] | None
    """The reply's `StreamEntry`s, in its order. None if some were left out, and can no longer be read."""
    more: bool
    """Whether some were left out, which the sender must read by itself."""


class RunReply(NamedTuple):
    appends: Sequence[int]
    """The ID or refusal of each XADD."""
    steps: Sequence[Sequence[Any]]
    """A `StepReply` for each step."""
    wakeup: Sequence[Any]
    """The `Wakeup` for a group read that has found nothing."""


class RunReplica(StreamReplica, Protocol):
    """The parts of `Partition` that `StreamRuns` uses."""

    publishes: PublishHandler
    tasks: Tasks

    @property
    def leader(self) -> PartitionLeader | None: ...
    @property
    def stream(self) -> StreamReader: ...
    @property
    def group_reads(self) -> StreamGroupReads: ...
    def post_or_reject(self, message: Submit | Publish | Exclusive) -> None: ...
    def find_unread(self) -> Promise[int | None]: ...
    def schedule_turn(self) -> None: ...
    def wall_ms(self) -> int: ...


class StreamRuns:
    """`Partition.stream_runs`."""

    def __init__(self, replica: RunReplica, current_log: Callable[[], RecordLog]) -> None:
        """`current_log` returns a log that can read today's archived records, also after they are trimmed."""
        self._replica = replica
        self._current_log = current_log
        self._running: dict[tuple[int, int], Promise[RunReply]] = {}
        self._attempts: list[_Attempt] = []

    def run(
        self, request: Sequence[int], steps: Sequence[Sequence[Any]], appends: Sequence[Append]
    ) -> Promise[RunReply]:
        """Apply a run once, however often its request arrives. After a definite error, nothing has changed."""
        incarnation, number = request
        request_id = incarnation, number
        reply = self._running.get(request_id)
        if reply is None:
            reply = self._running[request_id] = Promise()
            reply.then(partial(self._forget, request_id))
            self._replica.tasks.spawn("stream run", complete, reply, self._run(request_id, steps, appends))
        return reply

    def _forget(self, request_id: tuple[int, int], _: object) -> None:
        del self._running[request_id]

    async def _run(
        self, request: tuple[int, int], steps: Sequence[Sequence[Any]], appends: Sequence[Append]
    ) -> RunReply:
        replica = self._replica
        if replica.leader is None or replica.failure is not None:
            raise replica.refusal()
        attempt = _Attempt(replica, replica.leader, self._current_log(), request, steps, appends)
        self._attempts.append(attempt)
        try:
            return await attempt.reply(await attempt.apply())
        except PlaitError:
            raise
        except Exception as error:  # a bug must still give the sender an answer
            _logger.error("run failed", partition=replica.name, exc_info=error)
            raise OutcomeUnknown(f"internal error in {replica.name}", forgotten=True) from None
        finally:
            self._attempts.remove(attempt)

    def with_pinned(self, live: Sequence[Range]) -> Sequence[Range]:
        """Add the removed entries that replies still need to the offsets that storage must keep."""
        pinned = [each for attempt in self._attempts for each in attempt.pinned]
        if not pinned:
            return live
        kept = paged(live).copy()
        kept.add(pinned)
        return kept


class _Attempt:
    """One request for a run, within one term."""

    def __init__(
        self,
        replica: RunReplica,
        leader: PartitionLeader,
        log: RecordLog,
        request: tuple[int, int],
        rows: Sequence[Sequence[Any]],
        appends: Sequence[Append],
    ) -> None:
        self.pinned: list[Range] = []
        self._replica = replica
        self._leader = leader
        self._log = log
        self._state = replica.state
        self._request = request
        self._rows = rows
        self._steps = list(map(decode_step, rows))
        self._appends = appends
        self._needs = Needs(self._steps)
        self._unread: int | None = None
        self._pipeline: ReadPipeline | None = None  # it exists only while a read refers to it
        self._wakeup = self._current_wakeup()
        self._left_entries = READ_ENTRIES_MAX
        self._left_bytes = READ_BYTES_MAX

    async def apply(self) -> RunResult:
        replica = self._replica
        needs = self._needs
        remembered = self._state.stream_groups.results
        if all(step.READ_ONLY for step in self._steps):
            await replica.read_index().wait()
        elif remembered.may_be_applied(self._request):
            if (earlier := remembered.result(self._request)) is None:
                raise OutcomeUnknown("the commands were retried too late to learn their results", forgotten=True)
            return RunResult(*earlier)
        if needs.asks_coordinators:
            self._unread = await replica.find_unread().wait()
        stable_id = await replica.stream.stable_id()
        result = None
        if not (needs.sets_last_id or needs.names_beyond(stable_id)):
            if not needs.reads:
                result = await self._start(await self._look_up(), stable_id).wait()
            elif needs.reads_like_a_worker:
                result = await (await self._start_as_worker(stable_id)).wait()
        if result is None:
            result = await self._apply_alone()
        assert result is not None, "only a run with an expected cursor can be stale"
        return result

    async def _look_up(self) -> Lookups:
        lookups = Lookups(self._needs, self._state, self._replica.stream)
        await lookups.find_named()
        return lookups

    async def _start_as_worker(self, stable_id: int) -> Promise[RunResult | None]:
        """Choose the entries after those of the group's reads in flight, as `StreamGroupReads.read` does."""
        name = self._needs.reads[0].group
        lookups = await self._look_up()
        pipeline = self._pipeline = self._replica.group_reads.pipeline(name)
        place = pipeline.enter()
        try:
            await place.wait()
            if pipeline.busy:  # its last read may still be in the partition's mailbox, which must not be overtaken
                await next_round(self._replica.tasks).wait()
            group = self._state.stream_groups.groups.get(name)
            if group is None:
                return self._start(lookups, stable_id, ExpectedCursor(name, None, []))
            after_id = pipeline.last_id if pipeline.busy else group.last_id
            stable_end = self._state.last_stable_offset
            entries, missing = await lookups.find_readable(name, after_id)
            end = None
            if missing:
                in_flight, end = self._entries_in_flight(after_id, missing)
                lookups.entries.update(in_flight)
                if in_flight and not entries:
                    _, lookups.boundaries[after_id + 1] = in_flight[0]
                entries += in_flight
            has_missed_entries = missing and self._state.last_stable_offset != stable_end
            if has_missed_entries or self._leader.is_held:
                return resolved(None)
            expected = ExpectedCursor(name, after_id, [offset for _, offset in entries], end)
            applied = pipeline.last = self._start(lookups, stable_id, expected, at_once=True)
            delivered = entries[: sum(read.count for read in self._needs.reads)]
            pipeline.last_id, _ = delivered[-1] if delivered else (after_id, 0)
            return applied
        finally:
            pipeline.leave(place)

    def _entries_in_flight(self, after_id: int, count: int) -> tuple[list[tuple[int, int]], int | None]:
        """Return up to `count` proposed entries after an ID and, if there are fewer, where the stream ends."""
        end = self._state.last_stable_offset
        entries = []
        for entry_id, offset in self._replica.publishes.stream_ids.proposed_entries(end):
            if entry_id > after_id:
                entries.append((entry_id, offset))
            if len(entries) == count:
                return entries, None
            end = offset + 1
        return entries, end

    async def _apply_alone(self) -> RunResult | None:
        replica = self._replica
        with self._holding() as exclusive:
            await exclusive.promise.wait()
            self._wakeup = self._current_wakeup()
            stable_id = await replica.stream.stable_id()
            lookups = await self._look_up()
            await lookups.find_all_readable()
            if not self._leader.is_held_for(exclusive):
                raise replica.refusal()
            applied = self._start(lookups, stable_id, at_once=True)
            if self._needs.sets_last_id:  # the leader needs the new last ID to assign further ones
                await applied.wait()
        return await applied.wait()

    @contextmanager
    def _holding(self) -> Iterator[Exclusive]:
        if self._replica.leader is not self._leader:
            raise self._replica.refusal()
        exclusive = Exclusive()
        self._replica.post_or_reject(exclusive)
        try:
            yield exclusive
        finally:
            if self._replica.leader is not None:  # a later leader here may have got the message
                self._replica.leader.end_exclusive(exclusive)

    def _current_wakeup(self) -> Wakeup:
        return Wakeup(self._state.last_stable_offset, self._state.stream_groups.version, None)

    def _start(
        self, lookups: Lookups, stable_id: int, expected: ExpectedCursor | None = None, at_once: bool = False
    ) -> Promise[RunResult | None]:
        """Propose the run, or apply it at once if it only reads."""
        replica = self._replica
        if replica.leader is not self._leader:
            raise replica.refusal()
        entries = list(lookups.entries.items())
        boundaries = list(lookups.boundaries.items())
        limits = replica.group_reads.group_limits()
        program = Program(
            self._request, self._rows, entries, boundaries, stable_id, self._unread, limits, expected
        )
        send = self._leader.propose_at_once if at_once else replica.post_or_reject
        applied: Promise[RunResult | None] = Promise()
        applied.then(self._on_applied)
        if all(step.READ_ONLY for step in self._steps):
            applied.resolve(runs.run_steps(self._state, replica.group_reads.now_ms(), program, Stamp(runs=())))
        elif self._appends:
            send(self._as_publish(program, applied, may_wait=not at_once))
        else:
            send(Submit(runs.run(program.encode(), []), applied))
        return applied

    def _as_publish(self, program: Program, applied: Promise[RunResult | None], may_wait: bool) -> Publish:
        replica = self._replica
        request = AppendRequest(self._request, self._appends, program=program.encode())
        batch = request.batch(replica.wall_ms())
        incarnation, _ = self._request
        publish = Publish(batch, read_header(batch), f"stream/{incarnation}", appends=request)
        if not may_wait:  # backpressure must not hold the partition's other requests
            publish.wait_ms = 0

        def on_published(done: Promise[Any]) -> None:
            if done.error is not None:
                applied.reject(done.error)
            elif request.result is not None:
                applied.resolve(request.result)
            else:  # no XADD got an ID, so there was no batch to propose
                assert request.stamp is not None, "an accepted publish has a stamp"
                skipped = list(map(list, request.stamp.skipped))
                self._leader.proposals.add(runs.run(request.program, skipped), applied.complete)
                replica.schedule_turn()

        publish.promise.then(on_published)
        return publish

    def _on_applied(self, applied: Promise[RunResult | None]) -> None:
        """Runs as soon as the entry is applied, before storage can free what it has removed."""
        if applied.value is None:
            return
        for step, (value, returned) in zip(self._steps, applied.value.steps, strict=True):
            self.pinned += returned
            if isinstance(step, ChangeGroup | ReadGroup):
                self._replica.group_reads.note_status(value[0])
        if self._state.stream_groups.version != self._wakeup.version:
            self._replica.fetches.wake()

    async def reply(self, result: RunResult) -> RunReply:
        replies = []
        for step, (value, returned) in zip(self._steps, result.steps, strict=True):
            replies.append(await self._load(step, value, returned) if returned else StepReply(value, (), False))
        return RunReply(Stamp(result.id_runs, skipped=result.skipped).outcomes(), replies, self._wakeup)

    async def _load(self, step: Step, value: Any, returned: Sequence[Range]) -> StepReply:
        reverse = isinstance(step, ReadRange) and step.reverse
        entries: list[StreamEntry] = []
        try:
            for first, last in reversed(returned) if reverse else returned:
                while first <= last:
                    if self._left_entries <= 0 or self._left_bytes <= 0:
                        return self._cut_reply(value, entries, returned)
                    page = await self._replica.stream.read_stored(self._log, first, last + 1, reverse)
                    self._left_entries -= len(page)
                    self._left_bytes -= content_bytes(page)
                    entries += page
                    if reverse:
                        last -= len(page)
                    else:
                        first += len(page)
        except PlaitError as error:
            if isinstance(error, StorageDamaged) or not self._are_live(returned):
                return StepReply(value, None, False)
            return StepReply(value, entries, True)
        return StepReply(value, entries, False)

    def _cut_reply(self, value: Any, entries: list[StreamEntry], returned: Sequence[Range]) -> StepReply:
        return StepReply(value, entries if self._are_live(returned) else None, True)

    def _are_live(self, ranges: Sequence[Range]) -> bool:
        return all(self._state.stream.count(first, last + 1) == last - first + 1 for first, last in ranges)
