"""The replicated consumer groups of a stream. node/state/commands/redis/stream_groups.py has their commands."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import msgspec
from msgspec import Struct

from node.state.redis.pending_entries import PendingEntries, PendingEntry
from node.state.redis.request_results import RequestResults
from node.state.redis.stream import StreamState
from replication.machine.interface import Steps
from replication.machine.snapshot_rows import CHUNK_ROWS, unpack_rows


class GroupLimits(NamedTuple):
    """Limits that the leader puts in each command. Replay only: logs from below level 7 have the defaults."""

    groups: int = 1_000
    """Maximum groups of one stream."""
    consumers: int = 10_000
    """Maximum consumers of one group."""
    pending: int = 1_000_000
    """Maximum pending entries of one group."""


LIMITS = GroupLimits(groups=10_000, consumers=1_000_000, pending=100_000_000)
"""The limits while the leader has memory to spare. Otherwise the defaults apply."""
NAME_BYTES_MAX = 512
"""Maximum length of a group or consumer name."""
COMMAND_ENTRIES_MAX = 10_000
"""Maximum entries that one command delivers, claims or removes."""


@dataclass(slots=True)
class StreamConsumer:
    seen_ms: int
    """The log time of the last read or claim that was replicated."""
    active_ms: int = -1
    """The log time at which the consumer last received a pending entry."""
    polled_ms: int = field(default=0, compare=False)
    """The time of the last empty read. Only the leader knows it, so that polling writes nothing to the log."""


class StreamGroup(Struct):
    last_id: int
    """The cursor: entries with higher IDs have not been delivered."""
    entries_read: int | None
    """The cursor's position among all entries ever added, or None if it is unknown."""
    consumers: dict[bytes, StreamConsumer] = msgspec.field(default_factory=dict)
    pending: PendingEntries = msgspec.field(default_factory=PendingEntries)
    sequence: int = 0
    """The highest `PendingEntry.sequence` so far."""


class _FrozenGroup(Struct):
    """A copy of a group, from which a snapshot is encoded while the group changes."""

    name: bytes
    last_id: int
    entries_read: int | None
    consumers: list[list[Any]]
    pending: Steps[list[Any]]
    sequence: int


class StreamGroups:
    __slots__ = ("_results", "groups", "version")

    def __init__(self) -> None:
        self.groups: dict[bytes, StreamGroup] = {}
        self._results: RequestResults | None = None
        self.version = 0
        """Counts the commands that add no entry, but after which a blocked read must check the stream again."""

    @property
    def results(self) -> RequestResults:
        """The results of recent group commands, for answering retries.

        The table is created on first use, because most partitions are not Redis streams.
        """
        if self._results is None:
            self._results = RequestResults()
        return self._results

    def forget_requests(self) -> None:
        self._results = None
        self.version = 0

    def is_referenced(self, entry_id: int) -> bool:
        """Return whether some group has not read an entry yet, or has it pending."""
        return any(entry_id > group.last_id or entry_id in group.pending for group in self.groups.values())

    def drop_references(self, entry_id: int) -> None:
        for group in self.groups.values():
            group.pending.remove(entry_id)

    def ack(self, group: bytes, entry_id: int) -> bool:
        return group in self.groups and self.groups[group].pending.remove(entry_id)

    def snapshot(self) -> Steps[list[Any]]:
        """Encode the groups as they are now. The result is empty if the stream never had a group command."""
        groups = []
        for name, group in sorted(self.groups.items()):
            consumers = sorted(
                [consumer_name, consumer.seen_ms, consumer.active_ms]
                for consumer_name, consumer in group.consumers.items()
            )
            pending = group.pending.snapshot()
            groups.append(
                _FrozenGroup(name, group.last_id, group.entries_read, consumers, pending, group.sequence)
            )
        results = [] if self._results is None else self._results.snapshot()
        return _encode(self.version, results, groups)

    @classmethod
    def restored(cls, snapshot: Sequence[Any]) -> Steps[StreamGroups]:
        state = cls()
        state.version, results, groups = snapshot or (0, [], [])
        state._results = RequestResults.restored(results) if results else None
        for name, last_id, entries_read, consumers, pending, *optional_sequence in groups:
            group = StreamGroup(last_id, entries_read)
            state.groups[name] = group
            group.sequence = optional_sequence[0] if optional_sequence else 0  # `_encode` leaves out a 0
            group.consumers = {consumer: StreamConsumer(*times) for consumer, *times in consumers}
            for number, (entry_id, *entry) in enumerate(unpack_rows(pending)):
                group.pending.put(entry_id, PendingEntry(*entry))
                if number % CHUNK_ROWS == 0:
                    yield
        return state


def _encode(version: int, results: list[Any], groups: Sequence[_FrozenGroup]) -> Steps[list[Any]]:
    encoded = []
    for group in groups:
        pending = yield from group.pending
        row = [group.name, group.last_id, group.entries_read, group.consumers, pending]
        if group.sequence:  # stored only when in use
            row.append(group.sequence)
        encoded.append(row)
    return [version, results, encoded] if results or groups else []


def advance(stream: StreamState, group: StreamGroup, entry_id: int, is_first: bool) -> None:
    """Move a group's cursor to `entry_id`, the next entry. `is_first` says whether that is the stream's oldest.

    As in Redis, `entries_read` also counts removed entries. So it can simply be incremented only if no trimmed or
    deleted entry may lie between the cursor and this one.
    """
    if group.entries_read is not None and not is_first and not _has_deletions_from(stream, group.last_id):
        group.entries_read += 1
    else:
        first_id = entry_id if is_first else 0  # 0 stands for unknown
        group.entries_read = _position(stream, entry_id, first_id)
    group.last_id = entry_id


def lag(stream: StreamState, group: StreamGroup, first_id: int) -> int | None:
    """Count the entries that the group has not read. `first_id` is the ID of the stream's oldest entry.

    Returns None if deleted entries make the count unknown, as Redis does.
    """
    if not stream.length:
        return 0
    if max(group.last_id, stream.max_deleted_id) < first_id:  # the cursor and all deletions precede every entry
        return stream.length
    position = group.entries_read
    if position is None or _has_deletions_from(stream, group.last_id):
        position = _position(stream, group.last_id, first_id)
    return None if position is None else stream.entries_added - position


def _has_deletions_from(stream: StreamState, entry_id: int) -> bool:
    """Return whether an entry at or after `entry_id` has been deleted."""
    has_deletions = stream.max_deleted_id > 0
    return has_deletions and stream.max_deleted_id >= entry_id


def _position(stream: StreamState, entry_id: int, first_id: int) -> int | None:
    """Count the entries ever added, up to and including `entry_id`, or return None if that is unknown.

    It is known for the last ID, and for the oldest entry, `first_id`, if no later entry was deleted.
    """
    if entry_id == stream.last_id:
        return stream.entries_added
    if entry_id == first_id and first_id > stream.max_deleted_id:
        removed_entries = stream.entries_added - stream.length  # all of them precede the oldest entry
        return removed_entries + 1
    return None
