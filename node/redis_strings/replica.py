"""A replica of the Redis strings' Raft group: proposes writes, loads values, and removes expired strings.

A small value is in the in-memory index, a hash table of numbered *buckets*. A large value has a log entry of its
own, from which it is loaded for each read:
- The entry takes one log *offset* per KiB, and the index stores its first offset.
- It is *dead* once its string was replaced or removed, and storage can then reclaim it.
- If a write returns the old value, as GETDEL does, the entry is *pinned*: it stays readable for a while.

A *rewind* sets the log's time and the deadlines back after a clock error.

Rule: only the leader removes expired strings, through the log, and not while a jump of the clock may be the cause.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import islice
from math import inf
from typing import Any

from cluster.admission.limits import NodePressure
from cluster.admission.partition import NODE_RETRY_MS, STORAGE_FULL_RETRY_MS
from cluster.catalogue.redis_keys import STRINGS_TOPIC
from node.clock.cluster_clock import ClockStatus
from node.raft_groups.command_replica import CommandReplica
from node.raft_groups.disk_alarms import quorum_disk_pressure
from node.raft_groups.log_gate import LogGate
from node.redis_strings.command_levels import string_level
from node.redis_strings.index import is_expired
from node.redis_strings.operations import Command, Operation, Outcomes, Value, encode_command
from node.redis_strings.state import KIND_STRING_COMMAND, KIND_VALUE, TIME, StringState, offsets_of
from plait.wire.errors import Overloaded, PlaitError, StorageFull, Unavailable
from replication.group.driver import Group
from replication.machine.interface import Entry, Proposal, Range, RoleChange
from replication.machine.time_slice import TimeSlice
from replication.runtime.actor import Actor, ActorScheduler, ActorTasks
from replication.runtime.environment import Buffer, Tasks
from replication.runtime.promise import Promise, rejected
from replication.storage.log import GroupLog

SWEEP_MS = 1_000
SWEEP_MS_MAX = 60_000
"""The shortest and the longest wait for the next sweep, which removes expired strings.

The maximum bounds how late a sweep can be after the clock has changed.
"""
SWEEP_BUCKETS = 256
READ_VALUES = 128
READ_OFFSETS = 1_024
READ_GAP_OFFSETS = 32
"""One disk read takes up to this many values, within this many offsets, with gaps up to this size."""
RELEASE_SHARE = 16
"""Storage learns of dead values once they exceed 1/RELEASE_SHARE of the live ones, or else at its next flush."""


class StringReplica(CommandReplica):
    def __init__(
        self,
        scheduler: ActorScheduler,
        tasks: Tasks,
        log: GroupLog,
        pressure: NodePressure,
        refusal: Callable[[str, Group | None], PlaitError],
        on_role_change: Callable[[], None],
        clock_status: ClockStatus,
        features: Callable[[], int],
    ) -> None:
        self.state = StringState()
        super().__init__(
            scheduler, STRINGS_TOPIC, self.state, refusal, on_role_change, LogGate(features, string_level)
        )
        self._tasks = ActorTasks(self, tasks)
        self.log = log
        self._pressure = pressure
        self.clock_status = clock_status
        self._next_offset = 0  # after the values that this leader has proposed
        self._sweeper = _Sweeper(self)

    def write(self, parts: Sequence[Buffer], grows: bool) -> Promise[Outcomes]:
        """Replicate the result of `encode_command`. A write that `grows` the data is refused in a shortage."""
        refusal = self._shortage_error() if self.ready and grows else None
        if refusal is not None:
            refused = self._pressure.refused
            reason = refusal.reason
            refused[reason] = refused.get(reason, 0) + 1
            return rejected(refusal)
        return self._with_large_values(self.submit(parts))

    def write_refusal(self) -> PlaitError | None:
        """Return the error that a write which adds data would get now, and that waiting would not avoid."""
        if not self.ready:
            return self._refusal(self.name, self.group)
        error = self._shortage_error()
        return error if isinstance(error, StorageFull) else None

    def read(self, operations: Sequence[Operation]) -> Promise[Outcomes]:
        return self._with_large_values(self.when_current(lambda: self.state.read(operations, self.now_ms)))

    def scan(self, first_bucket: int, count: int) -> tuple[int, list[str]]:
        """Return the next bucket, or 0 at the end, and the unexpired names among about `count` strings."""
        names: list[str] = []
        now_ms = self.now_ms
        for number, values in self.state.index.scan(first_bucket):
            if count <= 0:
                return number, names
            count -= len(values)
            names += [name for name, value in values.items() if not is_expired(value, now_ms)]
        return 0, names

    @property
    def now_ms(self) -> int:
        return max(self.scheduler.clock.wall_ms(), self.state.log_time_ms)

    def rewind_if_ahead(self) -> None:
        wall_ms = self.scheduler.clock.wall_ms()
        if self.ready and self.clock_status.must_rewind(self.state.log_time_ms, wall_ms):
            self.submit(encode_command(Command(request=None, rewind_to_ms=wall_ms)))

    def close(self) -> None:
        self.stop()
        self._sweeper.stop()
        self.ready = False
        if self.group is not None:
            self.group.stop()
        self.settled.set()
        self._on_role_change()

    # CommandReplica

    def role_changed(self, change: RoleChange) -> None:
        if change.ready and not self.ready:  # this replica is becoming the leader
            self._next_offset = max(self.state.next_offset, self.log.last_offset)
        super().role_changed(change)
        self._sweeper.schedule()

    def live_entries(self) -> Sequence[Range]:
        return self.state.live_entries()

    def _proposals(self, command: Any) -> list[Proposal]:
        """Return an entry for each large value, followed by the entry of the command that refers to them."""
        head, *values = command  # the result of `encode_command`: the command itself, and then its large values
        proposals = []
        # If Raft refuses the proposal, its offsets stay unused, which does no harm.
        for value in values:
            proposals.append(Proposal(KIND_VALUE, self._next_offset, offsets_of(len(value)), value))
            self._next_offset += offsets_of(len(value))
        return [*proposals, Proposal(KIND_STRING_COMMAND, self._next_offset, 0, TIME.pack(self.now_ms) + head)]

    def _apply(self, entry: Entry) -> Any:
        if entry.kind == KIND_VALUE:
            return self.state.apply_value(entry.base_offset, entry.record_count)
        outcomes = super()._apply(entry)
        self._sweeper.schedule()
        return outcomes

    def _shortage_error(self) -> PlaitError | None:
        """Return the error for a write while disk space or memory is short, otherwise None."""
        assert self.group is not None, "the replica leads"
        pressure = self._pressure
        is_any_disk_short = pressure.storage != "none" or pressure.peer_disk_pressure
        if is_any_disk_short and quorum_disk_pressure(self.group, pressure) != "none":
            return StorageFull(
                "the disks that hold the strings are nearly full; nothing was stored: delete data or add space",
                reason="storage_full",
                retry_after_ms=STORAGE_FULL_RETRY_MS,
            )
        if pressure.storage != "none":  # a majority has room, but this node's own disk is busy or nearly full
            reason = "storage_busy"
            resource = "disk capacity"
        elif pressure.memory_percent >= 100:
            reason = "memory"
            resource = "memory"
        else:
            return None
        return Overloaded(
            f"the node that leads the strings is short of {resource}; nothing was stored; try again",
            reason=reason,
            retry_after_ms=NODE_RETRY_MS,
        )

    def _with_large_values(self, source: Promise[Outcomes]) -> Promise[Outcomes]:
        """Return a promise of the same outcomes, after their large values have been read from the log."""
        promise: Promise[Outcomes] = Promise()

        def on_done(_: Promise[Outcomes]) -> None:
            items = source.result().items if source.error is None else []
            values: list[Value] = []
            for outcome in items:
                for value in outcome.values:
                    if value is not None and value.offset:  # only a large value has an offset
                        values.append(value)
            if values:
                self._tasks.spawn(f"{self.name}/load", self._load, values, source, promise)
            else:
                promise.complete_from(source)

        source.then(on_done)
        return promise

    async def _load(self, values: list[Value], source: Promise[Outcomes], promise: Promise[Outcomes]) -> None:
        """Fill in the values' data from the log, with one read for neighbouring values, and complete `promise`."""
        waiting = deque(sorted(values, key=lambda value: value.offset))
        try:
            while waiting:
                entries = await self.log.read_from_offset(waiting[0].offset, _read_bytes(waiting))
                payloads = {entry.base_offset: entry.payload for entry in entries}
                if waiting[0].offset not in payloads:
                    raise Unavailable("a string was replaced while it was read; try again")
                while waiting and waiting[0].offset in payloads:
                    value = waiting.popleft()
                    value.data = bytes(payloads[value.offset])
                    # A size and offset of 0 mean that `data` holds the value itself.
                    value.size_bytes = 0
                    value.offset = 0
        except PlaitError as error:
            promise.reject(error)
        promise.complete_from(source)  # does nothing after a rejection


def _read_bytes(values: Iterable[Value]) -> int:
    """Estimate the size of the log from the first value to the last of those that follow it closely."""
    first, *others = islice(values, READ_VALUES)
    end = first.offset + offsets_of(first.size_bytes)
    for value in others:
        if value.offset - end > READ_GAP_OFFSETS or value.offset - first.offset > READ_OFFSETS:
            break
        end = value.offset + offsets_of(value.size_bytes)
    # Assume that the whole range has as many bytes per offset as the first value.
    return (end - first.offset) * first.size_bytes // offsets_of(first.size_bytes)


class _Sweeper(Actor):
    """Has the leader remove expired strings, and tells each replica's storage which values are dead."""

    def __init__(self, replica: StringReplica) -> None:
        super().__init__(replica.scheduler, f"{replica.name}/sweeper")
        self._replica = replica
        self._planned_ms: float = inf  # the due time for which the timer was set
        self._has_running_task = False

    def schedule(self) -> None:
        """Set the timer for the next expiry or release of dead values, unless an earlier one is planned."""
        state = self._replica.state
        if state.is_rewinding and not (self._has_running_task or self.stopped):
            self._has_running_task = True
            self._replica._tasks.spawn(self.name, self._finish_rewind)
        # The leader has work when the next string expires or the next pin ends. A follower has no such work.
        due_ms = min(state.due_ms, state.unpin_ms) if self._replica.ready else inf
        if state.freed_bytes * RELEASE_SHARE > state.index.size_bytes:
            due_ms = 0  # enough values are dead, so tell storage as soon as possible
        if due_ms < self._planned_ms and not (self._has_running_task or self.stopped):
            wait_ms = int(min(max(due_ms - self._replica.now_ms, SWEEP_MS), SWEEP_MS_MAX))
            deadline_ns = self.scheduler.clock.monotonic_ns() + wait_ms * 1_000_000
            self._planned_ms = due_ms
            # The new alarm replaces the current one (`alarm_ns`), so keep the earlier of the two times.
            self.scheduler.alarm(min(deadline_ns, self.alarm_ns or deadline_ns), self, None)

    def handle(self, messages: list[Any]) -> None:
        replica = self._replica
        state = self._replica.state
        now_ms = self._replica.now_ms
        self._planned_ms = inf
        if replica.group is not None and state.freed_bytes * RELEASE_SHARE > state.index.size_bytes:
            state.freed_bytes = 0
            replica.group.release()  # tells storage which offsets are still live
        due_ms = min(state.due_ms, state.unpin_ms)
        is_due = due_ms <= now_ms and not self._has_running_task
        if replica.ready and is_due and not self._must_delay_removal(int(due_ms)):
            self._has_running_task = True
            replica._tasks.spawn(self.name, self._sweep, now_ms)
        self.schedule()

    def _must_delay_removal(self, due_ms: int) -> bool:
        """Return whether removal must wait, because a jump of the clock may have expired the strings.

        They are only hidden meanwhile, so that a correction of the clock brings them back.
        """
        return self.scheduler.clock.monotonic_ns() < self._replica.clock_status.keeps_until_ns(due_ms)

    async def _finish_rewind(self) -> None:
        time_slice = TimeSlice(self.scheduler.clock)
        for _ in self._replica.state.finish_rewind():
            await time_slice.maybe_yield()
        self._has_running_task = False
        self._planned_ms = inf
        self.schedule()

    async def _sweep(self, now_ms: int) -> None:
        replica = self._replica
        state = self._replica.state
        due = iter([number for number, earliest_ms in state.index.earliest_ms.items() if earliest_ms <= now_ms])
        with suppress(PlaitError):  # the next sweep, or the next leader, tries again
            while True:
                buckets = list(islice(due, SWEEP_BUCKETS))
                # Any command ends some of the expired pins, so it is worth submitting even without buckets.
                has_expired_pins = state.unpin_ms <= now_ms
                if not buckets and not has_expired_pins:
                    break
                await replica.submit(encode_command(Command(request=None, expired_buckets=buckets))).wait()
        state.due_ms = min(state.index.earliest_ms.values(), default=inf)
        self._has_running_task = False
        self.schedule()
