"""Applies a *run*: several Redis commands on one stream, which are one log entry, and so atomic and isolated.

Each command is a `Step`. A run that stores entries is a batch, whose stamp has the `Program`. Its records become
readable one XADD at a time, so each step sees exactly the steps before it. Any other run is the command `run`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any, ClassVar, NamedTuple

import cbor2
from msgspec import Struct
from msgspec.structs import astuple

from cluster.model.features import LEVEL_11
from cluster.model.level_rules import PLAIN
from node.records.redis.stream_ids import ID_MAX, Stamp, Trim
from node.state.commands.declaration import ENTRY_RANGES_MAX, command
from node.state.commands.interface import State
from node.state.commands.redis import stream_groups, stream_references
from node.state.commands.redis.stream_groups import Operation, Status
from node.state.commands.redis.stream_references import References, TrimPosition
from node.state.redis.known_ids import KnownIds
from node.structures.ranges import Range, normalize
from replication.machine.interface import NewerVersion


class ExpectedCursor(NamedTuple):
    """Where a group must stand for the leader's look-ups to cover the run's reads."""

    group: bytes
    last_id: int | None
    """None if the group must not exist."""
    offsets: Sequence[int]
    """The entries after `last_id`, which must all still exist."""
    end: int | None = None
    """If the reads could take more entries than those, the offset at which the stream must end."""


class Program(NamedTuple):
    """A run's steps, and what the leader has looked up for them."""

    request: Sequence[int]
    steps: Sequence[Sequence[Any]]
    entries: Sequence[Sequence[int]]
    boundaries: Sequence[Sequence[int]]
    stable_id: int
    """The ID up to which entries were readable."""
    unread: int | None
    """The first offset that a group with committed offsets needs, for ACKED."""
    limits: Sequence[int]
    expected: Sequence[Any] | None
    """An `ExpectedCursor`. A run that stores entries has none, because it cannot be refused any more."""

    def encode(self) -> bytes:
        return cbor2.dumps(self)


class StepResult(NamedTuple):
    value: Any
    returned: Sequence[Range]
    """The offsets of the entries that the reply contains, in ascending order."""


class RunResult(NamedTuple):
    id_runs: Sequence[Sequence[int]]
    skipped: Sequence[Sequence[int]]
    """With `id_runs`, the outcomes of the XADDs, as in a `Stamp`."""
    steps: Sequence[Sequence[Any]]
    """A `StepResult` for each step."""


class Run:
    """What the steps of one run share."""

    def __init__(self, state: State, now_ms: int, program: Program, outcomes: Iterator[tuple[int, bool]]) -> None:
        """`outcomes` has (ID or refusal, whether an entry is stored) for each XADD."""
        self.state = state
        self.stream = state.stream
        self.now_ms = now_ms
        self.program = program
        self.outcomes = outcomes
        end = (self.stream.last_id + 1, state.next_offset)
        self.known = KnownIds(program.entries, [*program.boundaries, end])
        self.returned: Sequence[Range] = ()
        """The running step sets this to the entries of its reply."""

    def seek(self, target: int) -> int:
        return self.state.next_offset if target > self.stream.last_id else self.known.seek(target)

    def find(self, ids: Sequence[int]) -> dict[int, int]:
        """Return the offsets of those of the named entries that exist."""
        offsets = self.known.offsets
        return {each: offsets[each] for each in ids if each in offsets and self.stream.is_live(offsets[each])}

    def operate(self, operation: int, group: bytes, arguments: Sequence[Any]) -> list[Any]:
        limits = self.program.limits
        return stream_groups.operate(self.state, self.now_ms, operation, group, arguments, limits, True)

    def deliver(self, rows: Sequence[Sequence[int]]) -> None:
        live = self.stream.live_among([offset for _, offset, *_ in rows])
        self.returned = normalize([(offset, offset) for offset in live])

    def trim(self, trim: Trim) -> int:
        state = self.state
        before = None if trim.min_id is None else self.seek(trim.min_id)
        if not trim.ref:
            return self.stream.trim(trim, before)
        end = stream_references.trim_end(state, trim, before)
        if trim.ref == References.ACKED:
            read_id = min((group.last_id for group in state.stream_groups.groups.values()), default=ID_MAX)
            end = min(self.seek(read_id + 1), stream_references.first_needed(state, self.program.unread, end))
        removed = 0
        position: TrimPosition | None = TrimPosition(0, state.start_offset)
        while position is not None and (remaining := trim.after(removed)) is not None:
            count, position = stream_references.trim_step(state, remaining, position, end)
            removed += count
        return removed


_STEPS: dict[int, type[Step]] = {}


class Step(Struct):
    """One command. Its result is that of the RPC that runs the command alone (node/rpc/redis/)."""

    KIND: ClassVar[int]
    """Never reuse a number."""
    READ_ONLY: ClassVar[bool] = False

    def __init_subclass__(cls) -> None:
        _STEPS[cls.KIND] = cls

    def apply(self, run: Run) -> Any:
        raise NotImplementedError

    def encode(self) -> list[Any]:
        return [self.KIND, *astuple(self)]


def decode_step(row: Sequence[Any]) -> Step:
    kind, *fields = row
    if kind not in _STEPS:
        raise NewerVersion(f"this version does not know the stream step {kind}; upgrade this node")
    return _STEPS[kind](*fields)


class AddEntries(Step):
    """Consecutive XADDs. The last one trims if it stores an entry."""

    KIND = 1
    count: int
    trim: Sequence[Any] | None

    def apply(self, run: Run) -> None:
        is_stored = False
        for entry_id, is_stored in islice(run.outcomes, self.count):
            if is_stored:
                run.known.add(entry_id, run.state.next_offset)
                run.stream.reveal(entry_id)
        if is_stored and self.trim is not None:
            run.trim(Trim(*self.trim))


class TrimEntries(Step):
    KIND = 2
    trim: Sequence[Any]

    def apply(self, run: Run) -> int:
        return run.trim(Trim(*self.trim))


class DeleteEntries(Step):
    KIND = 3
    ids: Sequence[int]

    def apply(self, run: Run) -> int:
        return sum(run.stream.delete([(offset, entry_id) for entry_id, offset in run.find(self.ids).items()]))


class DeleteReferenced(Step):
    KIND = 4
    ref: int
    group: bytes | None
    ids: Sequence[int]

    def apply(self, run: Run) -> list[int]:
        offsets = run.find(self.ids)
        needed: set[int] = set()
        if self.ref == References.ACKED:
            needed = stream_references.needed_outside_redis(run.state, run.program.unread, offsets)
        entries = [[each, None if each in needed else offsets.get(each)] for each in self.ids]
        outcomes = stream_references.delete_entries(run.state, self.ref, self.group, entries)
        return stream_references.with_needed(outcomes, self.ids, needed, self.group)


class SetLastId(Step):
    KIND = 5
    last_id: int
    entries_added: int | None
    max_deleted_id: int

    def apply(self, run: Run) -> str:
        state = run.state
        stream = run.stream
        has_hidden_entries = state.last_stable_offset < state.next_offset
        if self.last_id < stream.max_deleted_id:
            return "deleted"
        if stream.live(run.seek(self.last_id + 1), state.next_offset):
            return "top"
        if has_hidden_entries and self.last_id < stream.last_id:
            return "top"
        if self.entries_added is not None and self.entries_added < stream.length:
            return "length"
        stream.set_id(state.next_offset, self.last_id, self.entries_added, self.max_deleted_id)
        return ""


class ConfigureIdempotence(Step):
    KIND = 6
    duration_s: int | None
    max_size: int | None

    def apply(self, run: Run) -> None:
        run.stream.idempotence.configure(self.duration_s, self.max_size)


class ChangeGroup(Step):
    """An `Operation` other than READ. With FORCE, its last argument is None in place of the forced entries."""

    KIND = 7
    operation: int
    group: bytes
    arguments: Sequence[Any]

    @property
    def forced_ids(self) -> Sequence[int]:
        is_forced = self.operation in (Operation.CLAIM, Operation.NACK) and self.arguments[-1] is None
        return self.arguments[0] if is_forced else ()

    def apply(self, run: Run) -> list[Any]:
        state = run.state
        arguments = list(self.arguments)
        if self.operation in (Operation.CLAIM, Operation.NACK):
            arguments[-1] = list(run.find(self.forced_ids).items())
        moves_to_end = self.operation in (Operation.CREATE, Operation.SET_ID) and arguments[0] is None
        if moves_to_end and state.last_stable_offset < state.next_offset:
            arguments[0] = run.program.stable_id  # or the group would skip an open transaction's entries
        status, value = run.operate(self.operation, self.group, arguments)
        if status != Status.OK:
            return [status, value]
        if self.operation in (Operation.READ_HISTORY, Operation.CLAIM):
            run.deliver(value)
        elif self.operation == Operation.AUTO_CLAIM:
            claimed, _, _ = value
            run.deliver(claimed)
        elif self.operation == Operation.DELETE_CONSUMER:
            discarded, left = value
            value = [discarded + left, 0]
            while left:
                _, (_, left) = run.operate(self.operation, self.group, arguments)
        return [status, value]


class ReadGroup(Step):
    KIND = 8
    group: bytes
    consumer: bytes
    count: int
    no_ack: bool
    min_idle_ms: int | None

    def apply(self, run: Run) -> list[Any]:
        group = run.state.stream_groups.groups.get(self.group)
        if group is None:
            return [Status.NO_GROUP, None]
        new = []
        if group.last_id < run.stream.last_id:
            new = run.known.following(run.stream, group.last_id, self.count, run.state.next_offset)
        arguments = [self.consumer, self.count, self.no_ack, self.min_idle_ms, group.last_id, new]
        status, rows = run.operate(Operation.READ, self.group, arguments)
        run.deliver(rows or ())
        return [status, rows]


class ReadRange(Step):
    KIND = 9
    READ_ONLY = True
    first_id: int
    last_id: int
    count: int
    reverse: bool

    def apply(self, run: Run) -> None:
        live = run.stream.live(run.seek(self.first_id), run.seek(self.last_id + 1))
        chosen = []
        left = self.count
        for first, last in reversed(live) if self.reverse else live:
            if not left:
                break
            taken = min(left, last - first + 1)
            chosen.append((last - taken + 1, last) if self.reverse else (first, first + taken - 1))
            left -= taken
        run.returned = sorted(chosen)


class CountEntries(Step):
    KIND = 10
    READ_ONLY = True

    def apply(self, run: Run) -> list[int]:
        stream = run.stream
        return [stream.length, stream.last_id, stream.max_deleted_id, stream.entries_added]


class SummarizePending(Step):
    KIND = 11
    READ_ONLY = True
    group: bytes

    def apply(self, run: Run) -> list[Any]:
        return stream_groups.summarize_pending(run.state, self.group)


class ListPending(Step):
    KIND = 12
    READ_ONLY = True
    group: bytes
    first_id: int
    last_id: int
    limit: int
    consumer: bytes | None
    min_idle_ms: int

    def apply(self, run: Run) -> list[Any]:
        return stream_groups.list_pending(run.state, run.now_ms, *astuple(self))


def run_steps(state: State, now_ms: int, program: Program, stamp: Stamp) -> RunResult:
    """Apply the steps. The stamp's records are in the log, from `state.next_offset` on."""
    skipped = {position for position, _ in stamp.skipped}
    outcomes = ((outcome, position not in skipped) for position, outcome in enumerate(stamp.outcomes()))
    run = Run(state, now_ms, program, outcomes)
    results = []
    for row in program.steps:
        run.returned = ()
        value = decode_step(row).apply(run)
        results.append(StepResult(value, run.returned))
    return RunResult(stamp.runs, stamp.skipped, results)


def apply_run(state: State, now_ms: int, stamp: Stamp) -> RunResult | None:
    """Apply a run, and remember its result for a retry. Return None, and change nothing, if it is stale."""
    program = Program(*cbor2.loads(stamp.program))
    if program.expected is not None and not _is_as_expected(state, ExpectedCursor(*program.expected)):
        return None
    for producer, token, entry_id in stamp.tokens:
        state.stream.idempotence.record(producer, token, entry_id, now_ms)
    result = run_steps(state, now_ms, program, stamp)
    incarnation, number = program.request
    state.stream_groups.results.record((incarnation, number), result, now_ms)
    return result


def _is_as_expected(state: State, expected: ExpectedCursor) -> bool:
    group = state.stream_groups.groups.get(expected.group)
    if group is None or expected.last_id is None:
        return group is None
    if expected.end not in (None, state.last_stable_offset):
        return False
    live = state.stream.live_among(list(expected.offsets))
    return group.last_id == expected.last_id and len(live) == len(expected.offsets)


@command(380, since=LEVEL_11, arguments={"program": PLAIN}, cost=ENTRY_RANGES_MAX)
def run(state: State, _: int, now_ms: int, program: bytes, skipped: list[list[int]], /) -> RunResult | None:
    """Apply a run that stores no entry. `skipped` has the outcomes of its XADDs, as in a `Stamp`."""
    return apply_run(state, now_ms, Stamp(runs=(), skipped=skipped, program=program))
