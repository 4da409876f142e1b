"""The commands that correct a partition's log time after a clock error.

Log time is the leader's clock as recorded in log entries. Lease deadlines, delays and TTLs are stored in it, so
they are shifted with it. The times of producers, forwarded requests and transaction fences are not: their tables
are bounded by size, and remembering an entry for longer is safe.

Each handler takes (state, lease id, log time, *arguments); see declaration.py.
"""

from __future__ import annotations

from collections import deque
from typing import Protocol

from cluster.model.time_shift import TimeShift
from node.delivery.history import History
from node.delivery.subscription import SharedSubscription
from node.state.commands.declaration import command
from node.state.commands.interface import State
from node.state.redis.stream import StreamMarks
from node.state.redis.stream_groups import StreamGroup
from node.state.time_index import TimeIndex


class Shiftable(State, Protocol):
    """Implemented by `PartitionState`, which documents the members."""

    log_time_ms: int
    rewound: TimeShift | None
    time_index: TimeIndex
    stream_marks: StreamMarks


@command(273)
def rewind(state: Shiftable, _: int, log_time_ms: int, to_ms: int, /) -> None:
    """Move the log time back to `to_ms`, together with the times that were stored while it was wrong."""
    if not state.is_queue and state.next_offset:
        # Unless it is stored, a topic's last Redis stream ID is computed from the time of its last record, which
        # is about to move back. Store the ID now, so that new IDs stay above it.
        state.stream_marks.last_id = state.stream.last_id
    state.rewound = TimeShift.rewind(log_time_ms, to_ms)
    _shift(state, state.rewound)


@command(274)
def undo_rewind(state: Shiftable, _: int, log_time_ms: int) -> None:
    """Move the log time and the stored times forward by the size of the last rewind."""
    if state.rewound is not None:
        _shift(state, TimeShift(state.rewound.since_ms, -state.rewound.by_ms))
    state.rewound = None


def _shift(state: Shiftable, shift: TimeShift) -> None:
    """Apply a shift to all stored times. `shift.of(time)` moves a time only if it is at or after `since_ms`."""
    # Records stored before `since_ms` got a correct time, and keep their delays and TTLs. Find the first of the
    # others. `trim_point` changes nothing: with a retention of 0, it returns the first offset stored after a time.
    last_correct_ms = shift.since_ms - 1
    first_offset = state.time_index.trim_point(last_correct_ms, retention_ms=0, retention_bytes=None)
    state.log_time_ms = shift.of(state.log_time_ms)
    state.time_index.shift_times(shift.of)
    state.dedup.shift_times(shift.of)
    state.dedup_claims.shift_times(shift.of)
    state.resize_hold = state.resize_hold._replace(until_ms=shift.of(state.resize_hold.until_ms))
    state.usage.counted_ms = shift.of(state.usage.counted_ms)
    state.compaction.passes = [(until, shift.of(at_ms)) for until, at_ms in state.compaction.passes]
    if state.jobs is not None:
        state.jobs.ledger.shift_times(shift.of)
    for shared in state.shared.values():
        _shift_subscription(shared, shift, first_offset)
        shared.history = History()  # the events for message tracing are dropped, not shifted
        shared.history.since_ms = state.log_time_ms
        shared.history.now_ms = state.log_time_ms
    for transaction in state.transactions.open.values():
        transaction.opened_ms = shift.of(transaction.opened_ms)
        transaction.delayed = deque((low, high, shift.of(at_ms)) for low, high, at_ms in transaction.delayed)
        transaction.dedup_ids = deque(
            (name, offset, shift.of(at_ms)) for name, offset, at_ms in transaction.dedup_ids
        )
    for group in state.stream_groups.groups.values():
        _shift_stream_group(group, shift)


def _shift_subscription(shared: SharedSubscription, shift: TimeShift, first_offset: int) -> None:
    window = shared.window
    window.attributes.schedule.shift_times(first_offset, shift)
    window.attributes.expiry.shift_times(first_offset, shift)
    window.shift_times(shift)


def _shift_stream_group(group: StreamGroup, shift: TimeShift) -> None:
    for consumer in group.consumers.values():
        consumer.seen_ms = shift.of(consumer.seen_ms)
        consumer.active_ms = shift.of(consumer.active_ms)
        consumer.polled_ms = 0  # only the leader knows this time, so it is cleared and not shifted
    group.pending.shift_times(shift)
