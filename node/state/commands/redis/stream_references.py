"""Deletes and trims that take account of a stream's consumer groups.

A group references the entries that it has not read yet, and those that it has pending.

Redis's options KEEPREF, DELREF and ACKED (`References`) say what a delete or trim does about those references.

Rule: with ACKED, no referenced entry is removed. A trim skips the pending entries. To protect the unread ones, the
leader chooses an `end` up to which all groups have read. If a group is behind that point when the command is
applied, because it is new or was moved back, the trim stops.

Each handler takes (state, lease id, log time, *arguments); see declaration.py.
"""

from __future__ import annotations

import heapq
from collections.abc import Mapping, Sequence
from enum import IntEnum
from itertools import groupby, islice
from typing import Any, NamedTuple

from cluster.model.level_rules import PLAIN, Record
from node.records.redis.stream_ids import Trim
from node.state.commands.declaration import command
from node.state.commands.interface import State
from node.state.redis.stream_groups import StreamGroups
from node.structures.ranges import Range, count, subtract

STEP_ENTRIES = 200
"""Maximum entries that one command deletes by ID, and pending entries that one step of a trim examines."""
START_ADVANCE_MAX = 10_000
"""How far one delete moves the start offset over deleted entries."""


class References(IntEnum):
    """What a delete does about references. The values are those of `Trim.ref`."""

    KEEP = 0
    DELETE = 1
    ACKED = 2
    """Keep the entries that are referenced."""


class Outcome(IntEnum):
    NOT_FOUND = -1
    DELETED = 1
    REFERENCED = 2


class TrimPosition(NamedTuple):
    """Where a step of a trim begins: no entry at or after `offset` has a lower ID than `first_id`."""

    first_id: int
    offset: int


class TrimStep(NamedTuple):
    ranges: list[Range]
    """The offsets to remove."""
    pending: dict[int, int]
    """The IDs of the examined pending entries, by offset."""
    following: TrimPosition | None
    """Where the next step begins, or None if this is the last."""


@command(240, arguments={"ref": Record(References), "group": PLAIN, "entries": PLAIN})
def delete(
    state: State, _: int, now_ms: int, request: Sequence[int], ref: int, group: bytes | None, entries: list[Any], /
) -> list[int] | None:
    """Delete entries, given as [ID, offset or None]. With `group`, ack them first, and skip those not pending.

    Return an Outcome for each, or None for a retry whose result is no longer remembered.
    """
    results = state.stream_groups.results
    incarnation, number = request[:2]  # the sending node's process, and its request counter
    request_id = incarnation, number
    if results.may_be_applied(request_id):
        remembered: list[int] | None = results.result(request_id)
        return remembered
    outcomes = delete_entries(state, ref, group, entries)
    results.record(request_id, outcomes, now_ms)
    return outcomes


def delete_entries(state: State, ref: int, group: bytes | None, entries: list[Any]) -> list[int]:
    outcomes = [int(outcome) for outcome in _delete_entries(state, ref, group, entries)]
    # Move the start offset over the deleted entries. That frees the disk space of a stream used like a queue.
    if Outcome.DELETED in outcomes:
        end = min(state.last_stable_offset, state.start_offset + START_ADVANCE_MAX)
        live = state.stream.live(state.start_offset, end)
        if live:
            end, _ = live[0]  # stop at the oldest entry that remains
        state.trim(end)
    return outcomes


def _delete_entries(state: State, ref: int, group: bytes | None, entries: list[Any]) -> list[Outcome]:
    """Delete the entries in one step, because each change to the stream's gaps is costly."""
    outcomes = []
    to_delete = {}  # (offset, ID), by position in `entries`
    was_acked = group is not None
    for position, (entry_id, offset) in enumerate(entries):
        refusal = _release(state.stream_groups, ref, group, entry_id)
        if refusal is not None:
            outcomes.append(refusal)
            continue
        outcomes.append(Outcome.DELETED if was_acked else Outcome.NOT_FOUND)
        if offset is not None:
            to_delete[position] = offset, entry_id
    for position, existed in zip(to_delete, state.stream.delete(to_delete.values()), strict=True):
        if existed:
            outcomes[position] = Outcome.DELETED
    return outcomes


def _release(groups: StreamGroups, ref: int, group: bytes | None, entry_id: int) -> Outcome | None:
    """Ack an entry and apply `ref` to its references. Return why the entry must stay, or None if it may go."""
    if group is not None and not groups.ack(group, entry_id):
        return Outcome.NOT_FOUND
    if ref == References.ACKED and groups.is_referenced(entry_id):
        return Outcome.REFERENCED
    if ref == References.DELETE:
        groups.drop_references(entry_id)
    return None


def needed_outside_redis(state: State, unread: int | None, offsets: Mapping[int, int]) -> set[int]:
    """Return the IDs that a consumer group or a subscription still needs, given their offsets by ID.

    `unread` is the first offset that a group with committed offsets needs.
    """
    windows = [shared.window for shared in state.shared.values()]
    return {
        entry_id
        for entry_id, offset in offsets.items()
        if (unread is not None and offset >= unread)
        or any(each.first_unsettled(offset) == offset for each in windows)
    }


def with_needed(outcomes: Sequence[int], ids: Sequence[int], needed: set[int], group: bytes | None) -> list[int]:
    """Correct the outcomes of a delete that was given the `needed` entries without their offsets."""
    corrected = list(outcomes)
    for position, entry_id in enumerate(ids):
        was_not_pending = group is not None and outcomes[position] == Outcome.NOT_FOUND
        if entry_id in needed and not was_not_pending:
            corrected[position] = int(Outcome.REFERENCED)
    return corrected


def first_needed(state: State, unread: int | None, end: int) -> int:
    """Return the first offset that a consumer group or a subscription still needs, and at most `end`."""
    unsettled = [shared.window.floor for shared in state.shared.values()]
    return min(end, end if unread is None else unread, *unsettled)


def trim_end(state: State, trim: Trim, before: int | None) -> int:
    """Return the offset up to which a trim may go. `before` is the offset of its MINID, or None for MAXLEN."""
    if before is None and not trim.approximate:
        return state.last_stable_offset  # it may have to skip entries; `plan_trim` stops it at the wanted length
    return state.stream.trim_point(trim._replace(limit=0), before)  # its steps apply the limit


def plan_trim(state: State, trim: Trim, position: TrimPosition, end: int) -> TrimStep:
    """Choose what one step of a trim removes below the offset `end`, without changing anything."""
    stream = state.stream
    groups = state.stream_groups.groups.values()
    # The number of entries that may still be removed.
    budget = stream.length if trim.max_length is None else stream.length - trim.max_length
    if trim.limit:
        budget = min(budget, trim.limit)
    if budget <= 0:
        return TrimStep(ranges=[], pending={}, following=None)

    # Find the pending entries that this step examines: those with the lowest IDs in any group.
    # `groupby` drops the repeats.
    merged = heapq.merge(*(group.pending.ids(position.first_id) for group in groups))
    ids = [entry_id for entry_id, _ in islice(groupby(merged), STEP_ENTRIES)]
    pending: dict[int, int] = {}  # those IDs, by offset
    for group in groups:
        for entry_id in ids:
            if entry_id in group.pending:
                pending[group.pending[entry_id].offset] = entry_id

    # If there may be more pending entries before `end`, this step ends after the last one that it has seen.
    following = None
    if len(ids) == STEP_ENTRIES and max(pending) + 1 < end:  # `max(pending)` is the highest offset
        end = max(position.offset, max(pending) + 1)  # never before the offset at which this step began
        following = TrimPosition(ids[-1] + 1, end)

    # Choose the oldest entries until the budget is used up. With ACKED, skip the pending ones.
    kept = [(offset, offset) for offset in sorted(pending)] if trim.ref == References.ACKED else []
    ranges: list[Range] = []
    # Every range has at least one entry, so this many ranges are enough to use up the budget.
    live = list(islice(stream.live(position.offset, end), budget + len(kept)))
    for first, last in subtract(live, kept):
        ranges.append((first, min(last, first + budget - 1)))
        budget -= last - first + 1
        if budget <= 0:
            return TrimStep(ranges, pending, following=None)
    return TrimStep(ranges, pending, following)


@command(241, arguments={"fields": Record(Trim)})
def trim(
    state: State, _: int, now_ms: int, fields: list[Any], position: Sequence[int], end: int, read_id: int, /
) -> tuple[int, TrimPosition | None]:
    """Apply one step of a trim. The leader chose `end` for groups that had all read up to `read_id`.

    Return the number of removed entries, and where the next step begins.
    """
    if any(group.last_id < read_id for group in state.stream_groups.groups.values()):
        return 0, None  # a group is new or was moved back, so unread entries may lie below `end`
    return trim_step(state, Trim(*fields), TrimPosition(*position), end)


def trim_step(state: State, rule: Trim, position: TrimPosition, end: int) -> tuple[int, TrimPosition | None]:
    groups = state.stream_groups
    stream = state.stream
    ranges, pending, following = plan_trim(state, rule, position, end)
    if not ranges:
        return 0, following
    length_before = stream.length
    _, last_removed = ranges[-1]
    survivors = subtract(stream.live(0, last_removed + 1), ranges)  # older entries that stay
    # With DELETE, the groups forget the pending entries that this step removes. Note which exist beforehand.
    live_pending = list(filter(stream.is_live, pending)) if rule.ref == References.DELETE else []

    # Move the start offset up to the first entry that stays. The ranges after it become gaps in the log.
    if survivors:
        new_start, _ = survivors[0]
    else:
        new_start = last_removed + 1
    state.trim(new_start)
    gaps = [(first, last) for first, last in ranges if first >= state.start_offset]
    if gaps and not state.compaction.is_full:  # Replay only: logs from below level 7 limit the gaps
        state.compaction.add_gaps(gaps)

    for offset in live_pending:
        if not stream.is_live(offset):  # this step has removed it
            groups.drop_references(pending[offset])
    removed = length_before - stream.length
    if removed != count(ranges):  # some could not be removed, so the trim ends here
        return removed, None
    return removed, following
