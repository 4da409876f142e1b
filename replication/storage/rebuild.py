"""Rebuilds all group logs in memory from the snapshots, segments and WAL records that recovery read.

When records are lost, every group that may have written one gets a SuspectedLoss. A later hard state shows that no
vote was forgotten, and a later entry shows how the log continued. With both, the damage is repairable by a
snapshot from the leader. Otherwise the replica is lost (see `storage.damage`).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from replication.machine.interface import Entry
from replication.storage import snapshots, wal
from replication.storage.damage import Damage
from replication.storage.log import GroupLog
from replication.storage.log_builder import (
    missing,
    restore_entries,
    restore_note,
    restore_parts,
    restore_rotten,
    restore_row,
)
from replication.storage.recovery import LOST, Found, LogFile
from replication.storage.segment_files import SegmentFiles
from replication.storage.segments import Part
from replication.storage.segments import file_name as segment_name
from replication.storage.snapshots import SnapshotFiles
from replication.storage.wal_format import CREATE, DELETE, ECHO_BLOCKS, ECHO_DELETED, HARD_STATE, Note
from replication.storage.wal_scan import BadPayload, Block, Hole, Scan


@dataclass(slots=True)
class Doubt:
    """A place in the WAL where records of a group may have been lost."""

    damage: Damage
    hard_state: bool = False
    """Whether a later hard state was found."""
    entry_index: int | None = None
    """Index of the first later entry found."""

    def outcome(self, log: GroupLog) -> Damage | None:
        """Return the damage that remains after the whole WAL is replayed, or None if the loss is harmless."""
        if not self.hard_state or self.entry_index is None:
            return self.damage
        first, last = log.snapshot_index + 1, min(self.entry_index - 1, log.last_index)
        if first > last:
            return None
        # Even readable entries in this range are suspect, because a truncation record may have been lost.
        return replace(self.damage, first_index=first, last_index=last, lost=False)


class LogBuilder:
    """Rebuilds the log of every group during recovery."""

    def __init__(
        self,
        found: Found,
        snapshot_files: SnapshotFiles,
        segment_files: SegmentFiles,
        new_log: Callable[[int], GroupLog],
    ) -> None:
        self.logs: dict[int, GroupLog] = {}
        self.deleted: dict[int, None] = {}
        self.touched: dict[int, dict[int, GroupLog]] = {}
        """The logs with records in each WAL file, by file number and group id."""
        self.forgot: Damage | None = None
        """Set if records of unknown groups were lost, in which case whole groups may be missing."""
        self._found = found
        self._snapshot_files = snapshot_files
        self._segment_files = segment_files
        self._new_log = new_log
        self._doubts: dict[int, list[Doubt]] = {}
        self._nameless: dict[int, Damage] = {}  # lost blocks by seq, until an echo names their groups

    def build(self) -> None:
        """Replay all recovered data in write order."""
        self._rows()
        self._segments()
        lost = sorted(self._found.lost, key=lambda item: item[0])
        for file in self._found.files:
            while lost and lost[0][0] < file.number:
                self._doubt_everyone(lost.pop(0)[1])
            self.touched[file.number] = {}
            for item in file.scan.items:
                if isinstance(item, Hole):
                    self._hole(file, item)
                else:
                    self._block(file, item)
        for _, damage in lost:
            self._doubt_everyone(damage)
        if self._found.last is not None:
            number = self._found.continues.number
            self.touched[number] = {}
            self._block(LogFile(number, Scan()), self._found.last)
        for damage in self._nameless.values():
            self._doubt_everyone(damage)
        self._conclude()

    # ---- files

    def _rows(self) -> None:
        unreadable = max(self._snapshot_files.unreadable, default=0)
        damage = Damage(snapshots.file_name(unreadable), 0, "the directory of a snapshot file is damaged")
        self.forgot = damage if unreadable else None
        for group, row in self._snapshot_files.newest.items():
            if row.deleted:
                self.deleted[group] = None
                continue
            log = self.logs[group] = self._new_log(group)
            restore_row(log, row)
            if row.number < unreadable:  # an unreadable file may have held a newer row
                self._doubt(log, damage)

    def _segments(self) -> None:
        parts: dict[int, dict[tuple[int, ...], Part]] = {}
        for file in self._segment_files.files.values():  # in file order, so a rewritten part replaces its original
            for part in file.parts:
                parts.setdefault(part.group, {})[part.key] = part
        for group, found in parts.items():
            if group not in self.deleted:
                damage = Damage(segment_name(next(iter(found.values())).number), 0, "what goes with it is missing")
                restore_parts(self._log(group, damage), list(found.values()))

    # ---- the write-ahead log

    def _hole(self, file: LogFile, hole: Hole) -> None:
        file.damaged = True
        damage = Damage(wal.file_name(file.number), hole.position, LOST)
        if hole.last_seq - hole.first_seq >= ECHO_BLOCKS:
            self._doubt_everyone(damage)
        else:
            for seq in range(hole.first_seq, hole.last_seq + 1):
                self._nameless[seq] = damage

    def _block(self, file: LogFile, block: Block) -> None:
        for back, groups in enumerate(block.echo):
            damage = self._nameless.pop(block.seq - 1 - back, None)
            if damage is not None and groups is not None:
                self._named(file, groups, damage)
        for seq in [seq for seq in self._nameless if seq < block.seq - ECHO_BLOCKS]:
            self._doubt_everyone(self._nameless.pop(seq))  # too old for any later echo to name
        name = wal.file_name(file.number)
        for item in block.items:
            group = item[0] if isinstance(item, tuple) else item.group
            if group in self.deleted:
                continue
            if isinstance(item, Note) and item.type == CREATE and group not in self.logs:
                self.logs[group] = self._new_log(group)
            log = self._log(group, Damage(name, block.position, "the group's creation is missing"))
            self.touched[file.number][group] = log
            if isinstance(item, Note):
                self._note(file, log, item)
            else:
                self._entries(file, log, item)
        if block.lost_records:
            file.damaged = True
            self._nameless[block.seq] = Damage(name, block.position, LOST)

    def _note(self, file: LogFile, log: GroupLog, note: Note) -> None:
        if note.type == DELETE:
            self._delete(log.group)
            return
        restore_note(log, file.number, note)
        if note.type == HARD_STATE:
            for doubt in self._doubts.get(log.group, ()):
                doubt.hard_state = True

    def _entries(self, file: LogFile, log: GroupLog, item: tuple[int, list[Entry]] | BadPayload) -> None:
        name = wal.file_name(file.number)
        if isinstance(item, BadPayload):
            file.damaged = True
            index = item.index
            gap = restore_rotten(log, file.number, index, item.term, item.mark)
            what = f"the payload of entry {index} has rotted"
            log.damaged(Damage(name, item.position, what, index, index, lost=False, term=item.term))
        else:
            index = item[1][0].index
            gap = restore_entries(log, file.number, item[1])
        if gap is not None:
            doubts = self._doubts.get(log.group)
            place = (doubts[-1].damage.file, doubts[-1].damage.position) if doubts else (name, 0)
            log.damaged(Damage(*place, "entries are missing", *gap, lost=False))
        for doubt in self._doubts.get(log.group, ()):
            if doubt.entry_index is None:
                doubt.entry_index = index

    def _named(self, file: LogFile, groups: tuple[int, ...], damage: Damage) -> None:
        for number in groups:
            group = number & ~ECHO_DELETED
            if group in self.deleted:
                continue
            log = self.logs.get(group) or self._log(group, damage)
            self.touched[file.number][group] = log
            if number & ECHO_DELETED:
                self._delete(group)
            else:
                self._doubt(log, damage)

    def _log(self, group: int, damage: Damage) -> GroupLog:
        """Return a group's log. For an unknown group, create an empty log with a suspected loss."""
        log = self.logs.get(group)
        if log is None:
            log = self.logs[group] = self._new_log(group)
            self._doubt(log, damage)
        return log

    def _delete(self, group: int) -> None:
        self.logs.pop(group).deleted = True
        self._doubts.pop(group, None)
        self.deleted[group] = None

    # ---- damage assessment

    def _doubt(self, log: GroupLog, damage: Damage) -> None:
        self._doubts.setdefault(log.group, []).append(Doubt(damage))

    def _doubt_everyone(self, damage: Damage) -> None:
        self.forgot = self.forgot or damage
        for log in self.logs.values():
            self._doubt(log, damage)

    def _conclude(self) -> None:
        for group, doubts in self._doubts.items():
            log = self.logs[group]
            for doubt in doubts:
                damage = doubt.outcome(log)
                if damage is not None:
                    log.damaged(damage)
        for number, damage in self._found.lost_segments:
            for log in self.logs.values():  # gaps after the snapshot are detected below
                if log.snapshot_index and number not in log.repaired:
                    log.damaged(replace(damage, first_index=1, last_index=log.snapshot_index))
        for log in self.logs.values():
            for first, last in missing(log):
                if not any(known.first_index <= first and last <= known.last_index for known in log.damages):
                    log.damaged(Damage("segments", 0, "entries are missing", first, last, lost=False))
        if self.forgot and self.touched:  # the flush that removes the damaged file must persist every log's damage
            self.touched[min(self.touched)].update(self.logs)
