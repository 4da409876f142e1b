"""Runs a log store on a simulated disk.

`Life` executes a history and records it in the ledger. `examine` matches a recovered store to a ledger state.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Container, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from functools import partial
from random import Random
from types import ModuleType, SimpleNamespace
from typing import Any

import trio
from msgspec.structs import replace

from plait.wire.errors import StorageDamaged, StorageFull
from replication.machine import time_slice
from replication.machine.interface import Checkpoint, Entry, Steps
from replication.snapshots.receiver import FIRST_OFFSET
from replication.storage import flush, segment_cleaner, segment_reader, snapshot_install, snapshots, wal
from replication.storage.damage import InstallRefused, StorageFailed
from replication.storage.log import GroupLog
from replication.storage.ranges import range_of
from replication.storage.settings import StorageSettings
from replication.storage.store import Store
from replication.storage.wal_format import HardState
from tests.sim.disk import CrashHere, SimDisk
from tests.sim.environment import sim_environment
from tests.sim.history import WAIT_US, Shape, Step
from tests.sim.ledger import (
    KIND_BATCH,
    KIND_SETTLE,
    GroupLedger,
    Ledger,
    LogState,
    Machine,
    Told,
    condensed,
    fingerprint,
    marks_left,
    ranges_of,
    settle_payload,
)
from tests.sim.storage_installs import bring, leaders_log


class Violation(AssertionError):
    """The store violated a guarantee."""


def settings_of(shape: Shape) -> StorageSettings:
    """Return settings so small that a few kilobytes cause rotation, flushing and compaction."""
    return StorageSettings(
        wal_file_bytes=shape.wal_file_bytes,
        segment_own_bytes=shape.segment_own_bytes,
        keep_wal_entry_bytes=500,
        keep_wal_percent=10,
        step_bytes=3_000,
        split_after_ms=300,
        segment_index_bytes=2_048,
        wal_write_bytes=16_384,
        ballast_bytes=8_192,
        start_reserve_bytes=0,
        low_space_bytes=0,
        critical_space_bytes=0,
        janitor_interval_ms=100,
        compact_below_percent=60,
        large_snapshot_bytes=600,
        snapshot_log_percent=5_000,
        snapshot_defer_ms=700,
    )


STATE_STEPS = 10
"""Serialising a group's state takes fewer than this many steps."""
TURN_S = 0.002
"""Simulated time that passes whenever work yields, enough for other tasks to make progress."""
_TURNS = SimpleNamespace(checkpoint=partial(trio.sleep, TURN_S))

SMALL: dict[tuple[ModuleType, str], Any] = {
    (flush, "CHUNK_ENTRIES"): 5,
    (snapshot_install, "STAGE_FILE_BYTES"): 9_000,
    (snapshot_install, "STAGE_CHUNK_BYTES"): 2_500,
    (segment_cleaner, "SCRUB_PAUSE_MS"): 200,
    (segment_cleaner, "SMALL_FILES_MAX"): 3,
    (segment_cleaner, "SMALL_FILE_BYTES"): 6_000,
    (segment_cleaner, "READ_BYTES"): 3_000,
    (segment_cleaner, "COMPACT_FILES_MAX"): 4,
    (segment_reader, "READ_BYTES_MIN"): 512,
    (snapshots, "CARRY_BELOW_BYTES"): 600,
    (time_slice, "SLICE_NS"): -1,
    (time_slice, "trio"): SimpleNamespace(lowlevel=_TURNS),
    (wal, "WAL_BLOCK_RECORDS"): 24,
}
"""Simulation values for the store's module-level limits, which are not settings.

They are small so that a history of a few hundred kilobytes exceeds them.
"""


@contextmanager
def small_limits() -> Iterator[None]:
    """Apply the limits in SMALL for the duration of the block."""
    before = {place: getattr(*place) for place in SMALL}
    try:
        for (module, name), value in SMALL.items():
            setattr(module, name, value)
        yield
    finally:
        for (module, name), value in before.items():
            setattr(module, name, value)


@asynccontextmanager
async def opened(disk: SimDisk, shape: Shape, seed: int) -> AsyncIterator[Store]:
    """Yield a recovered store with its tasks running. On exit, kill its process without closing anything.

    Raises CrashHere if a disk fault kills it earlier.
    """
    ended = False
    try:
        async with trio.open_nursery() as nursery:
            environment = sim_environment(nursery, seed, disk).environment
            store = await Store.open(environment, settings_of(shape))
            store.keep_wal_files(lambda: shape.keeps_wal_files)
            store.throttle.delay_ms = lambda: 1 if shape.keeps_wal_files else None
            environment.tasks.spawn("store", store.run)
            yield store
            disk.dead = ended = True
            nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        _, others = group.split(CrashHere)
        if others is None:
            if not ended:
                raise CrashHere from None
            return
        while isinstance(others, BaseExceptionGroup) and len(others.exceptions) == 1:
            (others,) = others.exceptions
        raise others from None


@dataclass(slots=True)
class _Group:
    """The state of one group during one incarnation of the store."""

    log: GroupLog
    ledger: GroupLedger
    machine: Machine
    durable_index: int
    truncations: int = 0
    new_term: bool = False
    """Entries were truncated, so the next ones come from another leader."""
    installing: bool = False
    """During an install, only hard states may be appended."""
    installed: int = 0
    """Number of the last install that took effect."""
    waiting: deque[int] = field(default_factory=deque)
    """Numbers of the submitted operations that are not yet confirmed, in order."""

    def checkpoint(self) -> Checkpoint | None:
        """The store calls this at rotation. The state is serialised in steps, and other tasks run between them."""
        found = self.machine.checkpoint()
        return None if found is None else replace(found, state=_in_steps(found))


def _in_steps(checkpoint: Checkpoint) -> Steps[bytes]:
    assert isinstance(checkpoint.state, bytes)
    for _ in range(checkpoint.index % STATE_STEPS):
        yield
    return checkpoint.state + (settle_payload([(1, 0)] * 40) if checkpoint.index % 4 else b"")  # mostly large


class Life:
    """One process that executes the steps of a history."""

    def __init__(self, disk: SimDisk, ledger: Ledger, used: Sequence[int] = ()) -> None:
        """`used` lists previously allocated group ids that are not in the ledger."""
        self.disk = disk
        self.ledger = ledger
        self._used = max(used, default=0)
        self.failed: Exception | None = None
        """The error of the first failed completion."""
        self._groups: dict[int, _Group] = {}
        self._gone: dict[int, None] = {}
        self._idle = trio.Event()

    async def run(self, store: Store, steps: Sequence[Step]) -> None:
        """Execute the steps."""
        async with trio.open_nursery() as self._readers:
            await self._run(store, steps)

    async def _run(self, store: Store, steps: Sequence[Step]) -> None:
        self._store = store
        for group, ledger in self.ledger.groups.items():
            state = ledger.latest()
            if state.exists:
                self._take(group, store.log(group), state)
            else:
                self._gone[group] = None
        for step in steps:
            if self.failed is not None:
                return
            await self._do(step)

    async def drain(self) -> None:
        """Wait until every submitted operation is confirmed, or one fails."""
        while self.failed is None and any(group.waiting for group in self._groups.values()):
            self._idle = trio.Event()
            await self._idle.wait()

    def _take(self, number: int, log: GroupLog, state: LogState) -> _Group:
        group = _Group(log, self.ledger.group(number), state.machine(), len(state.entries))
        self._groups[number] = group
        log.compact_entry = condensed
        log.attach(group)
        return group

    async def _do(self, step: Step) -> None:
        if step.action == "wait":
            await trio.sleep(Random(step.seed).choice(WAIT_US) / 1e6)
        elif step.action == "drain":
            await self.drain()
        elif step.action == "create":
            number = max([self._used, *self.ledger.groups]) + 1 + step.seed % 3
            ledger = self.ledger.group(number)
            ledger.tell(Told("create"))
            self._take(number, self._store.create(number), LogState(exists=True))
        elif self._groups:
            number = list(self._groups)[step.group % len(self._groups)]
            await self._do_to(step, number, self._groups[number])

    async def _do_to(self, step: Step, number: int, group: _Group) -> None:
        random = Random(step.seed)
        if group.installing and step.action not in ("vote", "read", "retain", "delete"):
            return
        if step.action in ("append", "vote", "settle", "settle_all"):
            self._append(step, group, random)
        elif step.action == "install":
            if group.ledger.installing is None:
                group.installing = True
                self._readers.start_soon(self._install, group, random)
        elif step.action == "apply":
            self._apply(group)
        elif step.action == "retain":
            group.log.retain(group.machine.live_ranges())
        elif step.action == "read":
            self._readers.start_soon(_read_beside, group, random)
        elif step.action == "truncate":
            last = len(group.ledger.latest().entries)
            keep = max(last - step.count, group.machine.index)
            if keep < last:
                group.truncations += 1
                group.new_term = True
                group.durable_index = min(group.durable_index, keep)
                told = group.ledger.tell(Told("truncate", index=keep))
                group.waiting.append(told)
                group.log.truncate_after(keep, lambda error: self._done(group, told, None, error))
        elif step.action == "delete":
            told = group.ledger.tell(Told("delete"))
            group.waiting.append(told)
            self._store.delete(number, lambda error: self._done(group, told, None, error))
            del self._groups[number]
            self._gone[number] = None
        else:
            raise ValueError(f"no such step: {step.action}")

    def _append(self, step: Step, group: _Group, random: Random) -> None:
        state = group.ledger.latest()
        last = state.entries[-1] if state.entries else None
        term, vote = state.hard_state
        hard_state: tuple[int, int] | None = None
        if step.action == "vote" or term == 0 or group.new_term:
            group.new_term = False
            term = max(term, last.term if last else 0) + random.randrange(1, 3)
            vote = random.randrange(4)
            hard_state = (term, vote)
        entries = _entries(step, group, last, term, random)
        told = group.ledger.tell(Told("append", entries, hard_state))
        group.waiting.append(told)
        truncations = group.truncations
        last_index = entries[-1].index if entries else None

        def done(error: Exception | None) -> None:
            self._done(group, told, last_index if truncations == group.truncations else None, error)

        group.log.append(list(entries), HardState(*hard_state) if hard_state else None, done)

    def _done(self, group: _Group, told: int, last_index: int | None, error: Exception | None) -> None:
        if self.disk.dead:
            return  # the process is dead
        if error is not None:
            self.failed = self.failed or error
        elif self.failed is not None:
            raise Violation(f"a completion succeeded after one that failed with {self.failed!r}")
        else:
            if group.waiting[0] != told:
                raise Violation(f"completion {told} came before {group.waiting[0]}")
            group.waiting.popleft()
            group.ledger.confirm(told)
            group.durable_index = max(group.durable_index, last_index or 0)
            _confirm_install(group)
        self._idle.set()

    async def _install(self, group: _Group, random: Random) -> None:
        """Install a snapshot from a leader whose log shares a prefix with this one."""
        state = group.ledger.latest()
        entries = leaders_log(state, group.machine.index, random)  # applied entries are committed
        agreed = random.randint(group.log.snapshot_index, group.machine.index)
        index = len(entries)
        if random.random() < 0.3 and group.machine.index > group.log.snapshot_index:
            index = random.randint(group.log.snapshot_index + 1, group.machine.index)
            entries = state.entries  # the log continues after the snapshot
        agreed = min(agreed, index)
        told = Told("install", entries)

        def effective() -> None:
            if not group.ledger.latest().exists:
                return  # deleted meanwhile, which a crash may undo: then the log is the new one
            group.machine = leader
            group.new_term = True
            group.truncations += 1
            group.durable_index = len(entries)
            group.installed = group.ledger.tell(told)
            group.waiting.append(group.installed)
            _confirm_install(group)
            self._idle.set()

        def begins() -> None:
            group.ledger.installing = told

        try:
            leader = LogState(True, entries[:index]).machine()
            if index > group.log.snapshot_index:
                await bring(group.log, leader, entries, agreed, random, begins, effective)
        except (InstallRefused, StorageFull):
            group.ledger.installing = None
        except StorageFailed as error:
            self.failed = self.failed or error
            self._idle.set()
        finally:
            group.installing = False

    def _apply(self, group: _Group) -> None:
        for entry in group.ledger.latest().entries[group.machine.index : group.durable_index]:
            group.machine.apply(entry)


def _confirm_install(group: _Group) -> None:
    """Confirm an install once all earlier operations are confirmed.

    The install is durable when it takes effect, but a vote submitted before it may reach the disk after it.
    """
    if group.waiting and group.waiting[0] == group.installed:
        group.ledger.confirm(group.waiting.popleft())
        group.ledger.installing = None


async def _read_beside(group: _Group, random: Random) -> None:
    """Read concurrently with the history. Results must match the writes and include the live marks."""
    try:
        await _read_some(group, random)
        await _read_as_sender(group, random)
    except StorageDamaged:
        if group.log.damage is None:
            raise


async def _read_some(group: _Group, random: Random) -> None:
    before, live = group.ledger.latest(), sorted(group.machine.live)
    if not before.exists:
        return
    size_bytes = random.choice((1, 3_000, 1 << 20))
    wanted: int | None = None
    if live and random.random() < 0.6:
        wanted = random.choice(live)
        entries = await group.log.read_from_offset(wanted, size_bytes)
    else:
        first = random.randrange(group.log.first_index, len(before.entries) + 2)
        entries = await group.log.read(first, size_bytes)
        if [entry.index for entry in entries] != list(range(first, first + len(entries))):
            raise Violation(f"read({first}) gives entries {[entry.index for entry in entries]}")
        if not all(map(_is_whole, entries)) and first > group.log.snapshot_index:
            raise Violation(f"read({first}) gives parts of entries that no snapshot covers")
    after = group.ledger.latest()
    if not after.exists:
        return
    written = {_plain(entry) for entry in (*before.entries, *after.entries)}
    if group.ledger.installing is not None:
        written |= {_plain(entry) for entry in group.ledger.installing.entries}
    for entry in entries:
        if _plain(entry) not in written:
            raise Violation(f"a concurrent read returns {_plain(entry)[:5]}, which is not in the log")
    if wanted in group.machine.live and not any(wanted in marks_left(entry) for entry in entries):
        raise Violation(f"a concurrent read misses live mark {wanted}")


async def _read_as_sender(group: _Group, random: Random) -> None:
    """Read what a snapshot transfer would send: with the skipped entries, that is every live mark."""
    log = group.log
    index = log.snapshot_index
    skip = random.choice(([], [(1, random.randint(1, index + 1))]))
    size_bytes = random.choice((1, 3_000, 1 << 20))
    sent: set[int] = set()
    offset: int | None = FIRST_OFFSET
    while offset is not None:
        entries, offset = await log.read_live_chunk(offset, size_bytes, skip)
        for entry in entries:
            sent.update(marks_left(entry))
    state = group.ledger.latest()
    if not state.exists or log.snapshot_index != index:
        return  # the transfer would start again
    for entry in state.entries[:index]:
        if range_of(skip, entry.index) is None:
            missing = [mark for mark in marks_left(entry) if mark in group.machine.live and mark not in sent]
            if missing:
                raise Violation(f"a transfer of the snapshot at {index} leaves out the live marks {missing}")


def _entries(step: Step, group: _Group, last: Entry | None, term: int, random: Random) -> tuple[Entry, ...]:
    index = last.index + 1 if last else 1
    mark = last.base_offset + last.record_count if last else 0
    if step.action == "vote":
        return ()
    if step.action in ("settle", "settle_all"):
        live = sorted(group.machine.live)
        if step.action == "settle" and live:
            start = random.randrange(len(live)) if random.random() < 0.3 else 0
            live = live[start : start + random.randrange(1, 30)]
        return (Entry(index, term, KIND_SETTLE, mark, 0, settle_payload(ranges_of(live))),)
    entries = []
    for _ in range(step.count):
        span = random.choice((1, 1, 3, 10))
        entries.append(Entry(index, term, KIND_BATCH, mark, span, random.randbytes(step.size_bytes)))
        index += 1
        mark += span + (random.randrange(3) if random.random() < 0.1 else 0)
    return tuple(entries)


async def examine(
    store: Store,
    possible: dict[int, list[LogState]],
    *,
    rotten: bool = False,
    others: Container[int] = (),
) -> dict[int, LogState]:
    """Return the ledger state that each of the store's groups matches, omitting damaged groups.

    Raises Violation if a group matches no state, is damaged although `rotten` is false, or is in neither
    `possible` nor `others`.
    """
    found: dict[int, LogState] = {}
    groups = list(store.groups())
    for group in groups:
        if group not in possible and group not in others:
            raise Violation(f"group {group} was never created")
    for group, states in possible.items():
        if group not in groups:
            if all(state.exists for state in states):
                raise Violation(f"group {group} is missing although its creation was confirmed")
            found[group] = LogState()
            continue
        states = [state for state in states if state.exists]
        log = store.log(group)
        if not states:
            if rotten and log.damage is not None:  # the deletion is undetectable, but it does not serve
                continue
            raise Violation(f"group {group} exists although its deletion was confirmed")
        try:
            if log.damage is not None:
                _examine_identity(log, states)
                await _examine_damaged(log, states)
                raise log.damage.error(group)
            found[group] = await _examine_group(log, states, Random(group))
        except StorageDamaged as error:
            if not rotten:
                raise Violation(f"group {group} is damaged without cause: {error}") from error
            if error.details.get("group") != group:
                raise Violation(f"damage of group {group} is reported as {error.details}") from error
    return found


async def _examine_group(log: GroupLog, states: list[LogState], random: Random) -> LogState:
    snapshot = await log.load_snapshot()
    machine = Machine.restored(*snapshot) if snapshot else Machine()
    first, replayed = machine.index + 1, list[Entry]()
    while (index := first + len(replayed)) <= log.last_index:
        entries = await log.read(index, 256 * 1024)
        assert entries, f"entry {index} is missing"
        replayed += entries
    term, vote = log.hard_state.term, log.hard_state.vote
    state = _match(states, log, machine, replayed, (term, vote))
    live = state.machine().live
    for entry in state.entries[first - 1 :]:
        if log.term_at(entry.index) != entry.term:
            raise Violation(f"term_at({entry.index}) is {log.term_at(entry.index)}, expected {entry.term}")
    await _read_indexes(log, state, first, random)
    await _read_marks(log, state, sorted(live), random)
    return state


def _examine_identity(log: GroupLog, states: list[LogState]) -> None:
    """Check that a repairable replica knows its term, its vote and the end of its log."""
    hard_state = log.hard_state.term, log.hard_state.vote
    end = log.last_index, log.last_term
    known = [
        state
        for state in states
        if state.hard_state == hard_state
        and len(state.entries) == end[0]
        and (state.entries[-1].term if state.entries else 0) == end[1]
    ]
    if log.damage_kind == "repairable" and not known:
        raise Violation(
            f"damaged group {log.group} claims to be repairable, but ends with {end}, {hard_state}:"
            f" {log.damages[0]}; latest valid: {[(len(state.entries), state.hard_state) for state in states[-3:]]}"
        )


async def _examine_damaged(log: GroupLog, states: list[LogState]) -> None:
    """Check that a damaged group serves only entries that were written."""
    written = {_plain(entry) for state in states for entry in state.entries}
    for index in range(1, max(len(state.entries) for state in states) + 1):
        try:
            entries = [*await log.read(index, 1), *await log.read_from_offset(index, 1)]
        except StorageDamaged:
            continue
        for entry in entries:
            if _plain(entry) not in written:
                raise Violation(f"damaged group {log.group} serves {_plain(entry)[:5]}, which was never written")


def _match(
    states: list[LogState], log: GroupLog, machine: Machine, replayed: list[Entry], hard_state: tuple[int, int]
) -> LogState:
    reasons: list[str] = []
    got = [_plain(entry) for entry in replayed]
    for state in reversed(states):
        expected = [_plain(entry) for entry in state.entries[machine.index :]]
        if len(state.entries) != log.last_index:
            reasons.append(f"last index {len(state.entries)}")
        elif state.hard_state != hard_state:
            reasons.append(f"hard state {state.hard_state}")
        elif (state.entries[-1].term if state.entries else 0) != log.last_term:
            reasons.append(f"last term {state.entries[-1].term if state.entries else 0}")
        elif not all(map(_is_whole, replayed)):
            reasons.append("only parts of entries that no snapshot covers")
        elif got != expected:
            differing = [a[:5] for a, b in zip(got, expected, strict=False) if a != b]
            reasons.append(f"entries {len(expected)} (differing: {differing[:3]})")
        elif not _is_prefix(machine, state):
            reasons.append("another snapshot")
        else:
            return state
    raise Violation(
        f"group {log.group}: snapshot {machine.index}, replayed {[entry[0] for entry in got]}, last index"
        f" {log.last_index}, last term {log.last_term}, hard state {hard_state}, damage {log.damage};"
        f" valid states, newest first: {'; '.join(reasons[:6])}"
    )


def _is_prefix(machine: Machine, state: LogState) -> bool:
    expected = LogState(True, state.entries[: machine.index]).machine()
    return expected.chain == machine.chain and sorted(expected.live) == sorted(machine.live)


def _plain(entry: Entry) -> tuple[int, int, int, int, int, bytes]:
    return entry.index, entry.term, entry.kind, entry.base_offset, entry.record_count, fingerprint(entry.payload)


def _is_whole(entry: Entry) -> bool:
    return len(marks_left(entry)) == entry.record_count


async def _read_indexes(log: GroupLog, state: LogState, first: int, random: Random) -> None:
    """Read and check all entries after the snapshot by index."""
    while first <= len(state.entries):
        size_bytes = random.choice((1, 500, 5_000, 1 << 20))
        cached = log.cached(first, size_bytes)
        for entries in [await log.read(first, size_bytes)] + ([cached] if cached is not None else []):
            if not entries:
                raise Violation(f"read({first}) gives nothing, the last index is {log.last_index}")
            for entry, expected in zip(entries, state.entries[first - 1 :], strict=False):
                if _plain(entry) != _plain(expected):
                    raise Violation(f"read({first}) gives {_plain(entry)[:5]} for {_plain(expected)[:5]}")
        first += len(entries)


async def _read_marks(log: GroupLog, state: LogState, live: list[int], random: Random) -> None:
    """Read and check all live marks."""
    owner = {
        mark: entry
        for entry in state.entries
        for mark in range(entry.base_offset, entry.base_offset + entry.record_count)
    }
    by_index = {entry.index: entry for entry in state.entries}
    at = 0
    while at < len(live):
        size_bytes = random.choice((1, 500, 5_000, 1 << 20))
        cached = log.cached_from_offset(live[at], size_bytes)
        for entries in [await log.read_from_offset(live[at], size_bytes)] + (
            [cached] if cached is not None else []
        ):
            for entry in entries:
                if entry.index not in by_index or _plain(entry) != _plain(by_index[entry.index]):
                    raise Violation(f"read_marks({live[at]}) gives {_plain(entry)[:5]}, which is not in the log")
            got = {entry.index for entry in entries}
            left = {mark for entry in entries for mark in marks_left(entry)}
            if owner[live[at]].index not in got:
                first = _plain(entries[0])[:5] if entries else None
                raise Violation(f"live mark {live[at]} (entry {owner[live[at]].index}) is missing; found {first}")
            covered = [mark for mark in live[at:] if mark < entries[-1].base_offset + entries[-1].record_count]
            missing = [mark for mark in covered if owner[mark].index not in got or mark not in left]
            if missing:
                raise Violation(f"live marks {missing[:5]} are missing in what read_marks({live[at]}) gives")
        at += len(covered)
