"""A stream group's position and lag, by Redis's rules: both are unknown where a deleted entry may affect them."""

from __future__ import annotations

from node.state.stream import StreamState
from node.state.stream_groups import StreamGroup


def advance(stream: StreamState, group: StreamGroup, entry_id: int, is_first: bool) -> None:
    """Move the cursor to the next live entry. `is_first` says whether that is the stream's oldest."""
    if group.entries_read is not None and not is_first and not _has_deletions_from(stream, group.last_id):
        group.entries_read += 1
    else:
        group.entries_read = _position(stream, entry_id, entry_id if is_first else 0)
    group.last_id = entry_id


def lag(stream: StreamState, group: StreamGroup, first_id: int) -> int | None:
    """Count the entries that the group has not read. `first_id` is the ID of the stream's oldest entry."""
    if not stream.length:
        return 0
    if max(group.last_id, stream.max_deleted_id) < first_id:
        return stream.length
    position = group.entries_read
    if position is None or _has_deletions_from(stream, group.last_id):
        position = _position(stream, group.last_id, first_id)
    return None if position is None else stream.entries_added - position


def _has_deletions_from(stream: StreamState, entry_id: int) -> bool:
    return stream.max_deleted_id >= max(1, entry_id)


def _position(stream: StreamState, entry_id: int, first_id: int) -> int | None:
    """Count the entries ever added up to an ID. That is possible only at either end of the stream."""
    if entry_id == stream.last_id:
        return stream.entries_added
    if entry_id == first_id > stream.max_deleted_id:
        return stream.entries_added - stream.length + 1
    return None
