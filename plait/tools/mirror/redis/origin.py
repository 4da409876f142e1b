"""Proves, after a finish, that Redis's stream is still the one that Plait's was copied from, or to.

Otherwise the way back would empty another stream of that name, and `verify` would call its entries consumed.
Counts cannot tell two streams apart, and Plait may have no entry left to compare. So each finish notes the end.
"""

from __future__ import annotations

from typing import NamedTuple

from plait.tools.mirror.group_notes import fingerprint
from plait.tools.mirror.link import MirrorError, Task
from plait.tools.mirror.redis.server import RedisServer, StreamInfo, format_id
from plait.wire.mirror.operations import Fingerprints, PartitionStatus

_NOTE = "\0end"
"""The key under which the end is stored, among the notes of the stream's groups."""


class NotedEnd(NamedTuple):
    """How Redis's stream ended at the last finish."""

    added: int
    last_id: int
    last_entry: str
    """A fingerprint."""

    @classmethod
    def of(cls, in_redis: StreamInfo) -> NotedEnd:
        return cls(in_redis.added, in_redis.last_id, fingerprint(in_redis.last_entry))

    @classmethod
    def read(cls, notes: Fingerprints) -> NotedEnd | None:
        """Return None if version 0.4 has finished the stream, or `--force` has without a mirror."""
        words = notes.get(_NOTE, "").split()
        if len(words) != len(cls._fields):
            return None
        added, last_id, last_entry = words
        return cls(int(added), int(last_id), last_entry)

    def as_notes(self) -> Fingerprints:
        return {_NOTE: " ".join(map(str, self))}

    def is_replaced(self, in_redis: StreamInfo, plait: RedisServer, key: bytes) -> bool:
        """Return whether Redis counts as many entries as at the finish, yet ends with an unknown one."""
        entry = in_redis.last_entry
        if entry is None or in_redis.added != self.added or fingerprint(entry) == self.last_entry:
            return False
        has_lost_its_last = in_redis.last_id == self.last_id and entry.id < self.last_id
        return not has_lost_its_last and entry not in plait.entries(key, entry.id, entry.id)


def check_count(task: Task, in_redis: StreamInfo, status: PartitionStatus) -> None:
    """Raise MirrorError unless every entry that Redis has ever had of a stream is also Plait's."""
    if not in_redis.last_id:
        return
    if status.plan is not None:
        known_counts = {status.plan.confirmed, status.plan.planned_end}
    elif task.previous is not None and task.previous.route.direction == "to":
        return  # version 0.4 began this way back, and stored no count
    else:
        known_counts = {status.added_when_copied}
    if in_redis.added not in known_counts:
        raise foreign_entries(in_redis.last_id)


def foreign_entries(near_id: int) -> MirrorError:
    return MirrorError(
        f"Redis's entries near {format_id(near_id)} differ from Plait's, so the IDs cannot be kept. "
        "It has another writer, or was restored: rename the key there, to copy the whole stream again"
    )
