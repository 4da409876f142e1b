"""Command handlers that start, advance and stop a redrive."""

from __future__ import annotations

from typing import Any

from node.delivery import key_order, redrive_locks
from node.delivery.record_state import DEAD_LETTER_PENDING
from node.state.commands.argument_levels import REDRIVE_SPEC
from node.state.commands.declaration import ENTRY_RANGES_MAX, command
from node.state.commands.interface import State
from node.state.redrive import NO_SUBSCRIPTION, ORIGINAL_REMOVED, RedriveSpec
from node.structures.ranges import Range
from plait.wire.errors import InUse, Overloaded, PlaitError, Unavailable


@command(22, arguments={"fields": REDRIVE_SPEC})
def redrive(state: State, _: int, log_time_ms: int, subscription: str, fields: list[Any], /) -> int | PlaitError:
    """Start a redrive from a `RedriveSpec`, and return its limit. A retry with its token changes nothing."""
    last, request = state.redrive, RedriveSpec(*fields)
    if last.number and last.spec.token == request.token:
        return last.spec.limit
    if not last.is_finished:
        return InUse(
            f"a redrive is already running ({last.moved:,} moved, {last.waiting:,} in flight); "
            "wait for it to finish, or stop it"
        )
    state.redrive = last.next(request, state.start_offset, state.next_offset, state.backlog_records(), log_time_ms)
    return state.redrive.spec.limit


@command(23, cost=ENTRY_RANGES_MAX)
def redrive_step(
    state: State,
    _: int,
    log_time_ms: int,
    subscription: str,
    number: int,
    at: int,
    until: int,
    picks: list[tuple[str, list[Range]]],
    stayed: list[tuple[str, int]],
    /,
) -> None:
    """Advance the redrive's scan to `until`, and queue the records in `picks` for sending. Retries are ignored."""
    redrive, shared = state.redrive, state.shared[subscription]
    if (redrive.number, redrive.scan_offset) != (number, at) or not redrive.is_scanning:
        return
    redrive.scan_offset = until
    for target, ranges in picks:
        for first, last in ranges:
            redrive.enqueue(
                target,
                redrive_locks.lock_for_redrive(shared, first, min(last, first + redrive.remaining - 1)),
                log_time_ms,
            )
    for reason, count in stayed:
        redrive.stayed[reason] = redrive.stayed.get(reason, 0) + count
    redrive.clear_if_finished()


@command(24)
def redriven(
    state: State, _: int, log_time_ms: int, subscription: str, number: int, target: str, first: int, last: int, /
) -> None:
    """Remove records from this queue once the redrive's target has stored them."""
    if state.redrive.number == number and state.redrive.confirm(target, first, last):
        state.shared[subscription].finish_dead_letters(first, last)
        state.redrive.clear_if_finished()


@command(100, cost=ENTRY_RANGES_MAX)
def redeliver(
    state: State,
    _: int,
    log_time_ms: int,
    subscription_id: int,
    group: int,
    step: list[int],
    offsets: list[int],
    large: bool = False,
    /,
) -> list[list[Any]] | PlaitError:
    """Make a topic's subscription deliver the originals of dead letters again, and return the refusals.

    `step` increases with each request from the dead-letter queue `group`. A retry gets the first result and
    changes nothing, since consumers may have acknowledged the records in the meantime.
    """
    found = next(
        (each for each in state.topic_subscriptions.values() if each.subscription_id == subscription_id), None
    )
    if found is None:
        return [[index, NO_SUBSCRIPTION] for index in range(len(offsets))]
    last_step, refusals = found.redriven.get(group, ([], []))
    if step <= last_step:
        return refusals if step == last_step else Unavailable("a later step of the redrive has been applied")
    window = found.shared.window
    if any((record := window.states.get(offset)) and record.kind == DEAD_LETTER_PENDING for offset in offsets):
        return Unavailable("the subscription has not finished dead-lettering these messages")
    if window.free_range_capacity(large) < len(offsets):
        return Overloaded("the subscription has too many unacknowledged messages: consume some", reason="ranges")
    refusals = []
    for index, offset in enumerate(offsets):
        if offset < state.start_offset or state.compaction.count_overlapping(offset, offset):
            refusals.append([index, ORIGINAL_REMOVED])
        else:
            redrive_locks.reopen(found.shared, offset)
            if found.shared.rules.ordered:
                key_order.read_keys_again(window, offset)
    found.redriven[group] = step, refusals
    return refusals


@command(101, cost=ENTRY_RANGES_MAX)
def redelivered(
    state: State,
    _: int,
    log_time_ms: int,
    subscription: str,
    number: int,
    target: str,
    first: int,
    last: int,
    refusals: list[tuple[int, str]],
    /,
) -> None:
    """Remove the records that a topic's subscription took back from this queue, and unlock those it refused."""
    redrive, shared = state.redrive, state.shared[subscription]
    if redrive.number == number and redrive.confirm(target, first, last):
        for index, reason in refusals:
            redrive.count_refused(reason)
            redrive_locks.unlock_from_redrive(shared, first + index, first + index)
        shared.finish_dead_letters(first, last)
        redrive.clear_if_finished()


@command(25)
def redrive_stop(state: State, _: int, log_time_ms: int, subscription: str, /) -> bool:
    """Stop the redrive and unlock a chunk of its unsent records. Return True when none are left.

    Records that may already have been sent are still moved.
    """
    cancelled = state.redrive.stop()
    for first, last in cancelled:
        redrive_locks.unlock_from_redrive(state.shared[subscription], first, last)
    state.redrive.clear_if_finished()
    return not cancelled


@command(26)
def redrive_back(state: State, _: int, log_time_ms: int, subscription: str, number: int, target: str, /) -> None:
    """Requeue a chunk of the records that a redrive cannot move because their target was deleted."""
    if state.redrive.number == number:
        for first, last in state.redrive.cancel_target(target):
            redrive_locks.unlock_from_redrive(state.shared[subscription], first, last)
        state.redrive.clear_if_finished()


@command(72)
def redrive_passed(state: State, _: int, log_time_ms: int, subscription: str, number: int, /) -> None:
    """Record that the rest of redrive `number`'s message limit was handed to the next partition."""
    if state.redrive.number == number:
        state.redrive.passed_on = True
        state.redrive.clear_if_finished()
