"""Looks up the IDs that a run's steps may need, whatever the results of the steps before them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from node.partition.redis.stream_reader import StreamReader
from node.partition.redis.stream_scan import is_full_page
from node.records.redis.entry_cache import content_bytes
from node.records.redis.stream_ids import ID_MAX, StreamEntry, Trim
from node.state.commands.redis.runs import (
    AddEntries,
    ChangeGroup,
    DeleteEntries,
    DeleteReferenced,
    ReadGroup,
    ReadRange,
    SetLastId,
    Step,
    TrimEntries,
)
from node.state.commands.redis.stream_groups import Operation
from node.state.commands.redis.stream_references import References
from node.state.machine import PartitionState
from plait.wire.errors import BadRequest

READ_ENTRIES_MAX = 100_000
READ_BYTES_MAX = 64 << 20
"""The most that one run reads."""


class Readable(NamedTuple):
    entries: list[tuple[int, int]]
    """(ID, offset) pairs."""
    missing: int
    """How many more the reads could take, if the stream had them."""


class Needs:
    """What a run's steps name, read and may remove."""

    def __init__(self, steps: Sequence[Step]) -> None:
        self.deleted_ids: set[int] = set()
        self.forced_ids: set[int] = set()
        self.targets: set[int] = set()
        """The IDs whose place in the stream a step seeks."""
        self.trims: set[Trim] = set()
        self.trims_before_reads: set[Trim] = set()
        self.added = 0
        self.asks_coordinators = False
        self.sets_last_id = False
        self.reads: list[ReadGroup] = []
        self.moved_to: set[tuple[bytes, int]] = set()
        """(group, ID) for each place to which a step may move a group's cursor."""
        self.moves_groups = False
        self.early_ranges: list[ReadRange] = []
        """The range reads that are followed by a change, and so cannot continue after the run."""
        ranges = []
        for step in steps:
            if isinstance(step, ReadRange):
                ranges.append(step)
            elif isinstance(step, AddEntries | TrimEntries | DeleteEntries | DeleteReferenced):
                self.early_ranges += ranges
                ranges.clear()
            self._note(step)

    def _note(self, step: Step) -> None:
        match step:
            case AddEntries():
                self.added += step.count
                if step.trim is not None:
                    self._note_trim(Trim(*step.trim))
            case TrimEntries():
                self._note_trim(Trim(*step.trim))
            case DeleteEntries():
                self.deleted_ids.update(step.ids)
            case DeleteReferenced():
                self.deleted_ids.update(step.ids)
                self.asks_coordinators |= step.ref == References.ACKED
            case SetLastId():
                self.sets_last_id = True
                self.targets.add(step.last_id + 1)
            case ReadRange():
                self.targets.update((step.first_id, step.last_id + 1))
            case ReadGroup():
                self.reads.append(step)
                self.trims_before_reads |= self.trims
            case ChangeGroup():
                self.forced_ids.update(step.forced_ids)
                self._note_move(step)

    def _note_trim(self, trim: Trim) -> None:
        self.trims.add(trim)
        self.asks_coordinators |= trim.ref == References.ACKED
        if trim.min_id is not None:
            self.targets.add(trim.min_id)

    def _note_move(self, step: ChangeGroup) -> None:
        if step.operation in (Operation.CREATE, Operation.SET_ID):
            last_id = step.arguments[0]  # None is the stream's end
        elif step.operation == Operation.CLAIM and step.arguments[-2]:
            last_id = step.arguments[-2]  # LASTID
        else:
            return
        self.moves_groups = True
        if last_id is not None:
            self.moved_to.add((step.group, last_id))
            self.targets.add(last_id + 1)

    @property
    def reads_like_a_worker(self) -> bool:
        """Whether the run reads one group's next entries, and nothing but its own deletes can change those."""
        if self.added or self.trims or self.moves_groups or self.targets:
            return False
        return all(read.group == self.reads[0].group and read.min_idle_ms is None for read in self.reads)

    def names_beyond(self, last_id: int) -> bool:
        """Return whether a step names an ID that an entry which is added meanwhile could get."""
        if max(self.deleted_ids | self.forced_ids, default=0) > last_id:
            return True
        return any(last_id + 1 < target <= ID_MAX for target in self.targets)


class Lookups:
    """Collects the fields `entries` and `boundaries` of a `Program`. Methods raise PlaitError."""

    def __init__(self, needs: Needs, state: PartitionState, reader: StreamReader) -> None:
        self.entries: dict[int, int] = {}
        self.boundaries: dict[int, int] = {}
        self._needs = needs
        self._state = state
        self._reader = reader
        self._read_entries = 0
        self._read_bytes = 0

    async def find_named(self) -> None:
        needs = self._needs
        if needs.deleted_ids:
            await self._reader.check_stable(needs.deleted_ids)
        self.entries |= await self._reader.find(needs.deleted_ids | needs.forced_ids)
        targets = set(needs.targets)
        if any(trim.ref == References.ACKED for trim in needs.trims):
            targets.update(group.last_id + 1 for group in self._state.stream_groups.groups.values())
        for target in sorted(targets):
            if target <= ID_MAX:
                self.boundaries[target] = await self._reader.seek(target)
        self._check_early_ranges()

    async def find_all_readable(self) -> None:
        """Look up what the group reads may deliver. The stream must not change until the run is applied."""
        for name in dict.fromkeys(read.group for read in self._needs.reads):
            starts = {last_id for group, last_id in self._needs.moved_to if group == name}
            if (group := self._state.stream_groups.groups.get(name)) is not None:
                starts.add(group.last_id)
            for after_id in sorted(starts):
                await self.find_readable(name, after_id)

    async def find_readable(self, group: bytes, after_id: int) -> Readable:
        """Look up the entries that a group may deliver if its cursor is at `after_id`."""
        needs = self._needs
        count = sum(read.count for read in needs.reads if read.group == group)
        first = self.boundaries[after_id + 1] = await self._reader.seek(after_id + 1)
        deleted = sum(entry_id > after_id for entry_id in needs.deleted_ids)
        wanted = count + deleted + self._trimmed_from(first)
        takes_one_page = len(needs.reads) == 1 and wanted == count  # as a read that runs alone does
        found: list[StreamEntry] = []
        while len(found) < wanted and after_id < self._state.stream.last_id:
            page = await self._reader.read(after_id + 1, ID_MAX, wanted - len(found))
            self._count(len(page), content_bytes(page))
            found += page
            if takes_one_page and is_full_page(page):
                wanted = len(found)
            if not page:
                break
            after_id = page[-1].id
        pairs = [(entry.id, entry.offset) for entry in found]
        self.entries.update(pairs)
        return Readable(pairs, missing=wanted - len(found))

    def _trimmed_from(self, first: int) -> int:
        """Return how many of the entries from an offset on the run's trims may remove at most."""
        stream = self._state.stream
        most = 0
        for trim in self._needs.trims_before_reads:
            if trim.ref == References.ACKED and not self._needs.moves_groups:  # it spares unread entries
                continue
            if trim.min_id is not None:
                most = max(most, stream.count(first, self.boundaries[trim.min_id]))
            elif trim.max_length is not None:
                most = max(
                    most, stream.count(first, self._state.next_offset) + self._needs.added - trim.max_length
                )
        return most

    def _check_early_ranges(self) -> None:
        state = self._state
        for step in self._needs.early_ranges:
            end = self.boundaries.get(step.last_id + 1, state.next_offset)
            first = self.boundaries.get(step.first_id, end)
            count = min(step.count, state.stream.count(first, end) + self._needs.added)
            self._count(count, count * state.mean_record_bytes())

    def _count(self, entries: int, size_bytes: int) -> None:
        self._read_entries += entries
        self._read_bytes += size_bytes
        if self._read_entries > READ_ENTRIES_MAX or self._read_bytes > READ_BYTES_MAX:
            raise BadRequest(
                f"a transaction that changes a stream reads at most {READ_ENTRIES_MAX:,} of its entries or "
                f"{READ_BYTES_MAX >> 20} MiB; nothing was changed: read with a lower COUNT, or trim separately",
            )
