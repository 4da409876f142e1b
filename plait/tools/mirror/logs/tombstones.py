"""Puts back the tombstones that a compacted source removed before the mirror had read them.

Without them, a key that was deleted at the source would stay in the copy. A removed tombstone leaves a gap in the
source's offsets. So at a gap that may be that old, this compares both logs' keys, and fills the gap with new
tombstones.

The rule for deleting: a key gets a tombstone only if its latest record in the target is a copy, and the source has
neither that record nor a later one with that key.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass, field

from plait.tools.mirror.link import Task
from plait.tools.mirror.logs.interface import Chunk, Partition
from plait.tools.mirror.records import Record


@dataclass
class DeletedKeys:
    """The result of comparing one partition's keys."""

    end: int = 0
    """The source's offset up to which it was read."""
    keys: dict[bytes | None, int] = field(default_factory=dict)
    """The keys that only the target has, each with the offset of its record there."""


class Tombstones:
    def __init__(self, find_deleted: Callable[[Task, Partition], DeletedKeys]) -> None:
        self._find_deleted = find_deleted
        self._deleted: dict[Partition, DeletedKeys] = {}

    def fill(self, task: Task, partition: Partition, position: int, chunk: Chunk) -> None:
        """Add the missing tombstones to a chunk that was read from `position`."""
        retention_s = task.tombstone_retention_s
        if retention_s is None:
            return
        deleted = self._deleted.setdefault(partition, DeletedKeys())
        gap = _first_doubtful_gap(
            chunk, position, deleted.end, task.tombstones_seen_s.get(partition.number, 0.0), retention_s
        )
        if gap is not None:
            began_s = time.time()
            deleted = self._deleted[partition] = self._find_deleted(task, partition)
            task.tombstones_seen_s[partition.number] = began_s
        if deleted.keys:
            chunk.records = _with_tombstones(chunk, position, deleted.keys)


def _first_doubtful_gap(
    chunk: Chunk, position: int, checked_end: int, seen_s: float, retention_s: float
) -> int | None:
    """Return the first offset of a gap that may have held a tombstone, or None.

    A tombstone stays for `retention_s`. So a gap held none if it follows the time `seen_s`, or a record, that is
    more recent. Only half of the retention is trusted, because clocks differ.
    """
    now_s = time.time()
    oldest_safe_s = now_s - retention_s / 2
    if seen_s > oldest_safe_s:
        return None
    follows_recent_record = False
    for record in chunk.records:
        if record.offset > max(position, checked_end) and not follows_recent_record:
            return position
        follows_recent_record = oldest_safe_s < (record.timestamp_ms or 0) / 1_000 <= now_s
        position = record.offset + 1
    if chunk.end > max(position, checked_end) and not follows_recent_record:
        return position
    return None


def _with_tombstones(chunk: Chunk, position: int, keys: dict[bytes | None, int]) -> list[Record]:
    """Return a chunk's records, with a tombstone for as many `keys` as fit in its gaps. Removes those keys."""
    records: list[Record] = []

    def fill(gap: range) -> None:
        for offset in gap[: len(keys)]:
            key, _ = keys.popitem()
            records.append(Record(offset, key, None, (), None))

    for record in chunk.records:
        fill(range(position, record.offset))
        keys.pop(record.key, None)  # it was written again after the comparison
        records.append(record)
        position = record.offset + 1
    fill(range(position, chunk.end))
    return records
