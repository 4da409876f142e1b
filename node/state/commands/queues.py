"""Command handlers for queue settings, purge and overflow.

Rule: overflow never removes a leased record, and a purge does so only on request. Every record that these commands
discard is counted by reason in `dropped_now`.

Each handler takes (state, lease id, log time, *arguments); see declaration.py.
`cost` estimates the work of applying a command, in offset ranges. One log entry has a budget of ENTRY_RANGES_MAX.
"""

from __future__ import annotations

from typing import Any

from cluster.model.level_rules import PLAIN
from node.delivery import overflow, purge
from node.delivery.discard_counts import OVERFLOW, PURGED, RETENTION
from node.delivery.record_state import DeliveryRules
from node.state.commands.argument_levels import RULES
from node.state.commands.declaration import ENTRY_RANGES_MAX, Costs, command, ranges_cost
from node.state.commands.interface import Ranges, State
from node.state.forward_dedup import NODE_BITS
from node.state.jobs.endings import collect_endings
from node.state.jobs.rows import Kind
from node.state.subscriptions import QUEUE_SUBSCRIPTION
from node.structures.incremental_free import free_chunk

QueueLimits = tuple[int | None, int | None]
"""A queue's (maximum records, maximum bytes). None means unlimited."""


@command(13, arguments={"rules": RULES})
def configure(state: State, _: int, log_time_ms: int, subscription: str, rules: list[Any], /) -> None:
    """Set a queue's delivery rules."""
    if subscription in state.shared:
        state.shared[subscription].set_rules(DeliveryRules(*rules))
        state.may_be_fair = True  # makes the leader check whether the new rules have `fair_by`


@command(73)
def settings_barrier(state: State, _: int, log_time_ms: int, version: int, /) -> None:
    """Require leaders of this partition to have the settings of at least catalogue `version` before serving."""
    state.barrier_version = max(state.barrier_version, version)


@command(270)
def count_discards(state: State, _: int, log_time_ms: int, incarnation: int, total: int, /) -> None:
    """Count the messages that a node has dropped because the queue was full.

    `total` is the count since the node started as `incarnation`, so a repeated or late report adds nothing.
    """
    node = incarnation >> NODE_BITS  # an incarnation packs the node's id and its start count
    known_incarnation, known_total = state.discards.node_totals.get(node, (0, 0))
    is_newer_report = (incarnation, total) > (known_incarnation, known_total)
    if is_newer_report:
        state.discards.node_totals[node] = incarnation, total
        added = total - known_total if incarnation == known_incarnation else total
        state.shared[QUEUE_SUBSCRIPTION].dropped_now[OVERFLOW] += added


@command(20, cost=ENTRY_RANGES_MAX)
def purge_step(
    state: State,
    _: int,
    log_time_ms: int,
    subscription: str,
    first: int,
    before: int,
    leased: bool,
    reason: str = PURGED,
) -> tuple[int, int, bool]:
    """Drop a chunk of [first, before), including leased records if `leased`.

    Return (records dropped, offset to resume at, whether the purge is complete).
    """
    shared = state.shared.get(subscription)
    if shared is None:
        return 0, before, True
    before = min(before, state.next_offset)
    dropped, resume_at = purge.purge(shared, log_time_ms, first, before, leased)
    shared.dropped_now[reason] += dropped
    collect_endings(state.jobs, shared, log_time_ms, Kind.TOO_OLD if reason == RETENTION else Kind.PURGED)
    # A quorum queue counts the records selected for delivery, to give low priorities a turn. As in RabbitMQ, a
    # purge resets that count.
    if shared.selected and reason == PURGED:
        shared.selected = 0
    if shared.garbage:  # the purged records' indexes, which are freed a chunk per step
        free_chunk(shared.garbage)
    is_complete = resume_at >= before and not shared.garbage
    return dropped, resume_at, is_complete


@command(272)
def forget_dedup_ids(state: State, _: int, log_time_ms: int) -> None:
    state.dedup.clear()
    state.dedup_claims.clear()


def _oldest_cost(costs: Costs, subscription: str, records: int, *_: Any) -> int:
    return min(int(records), ENTRY_RANGES_MAX)  # each record may be a separate range


@command(9, arguments={"limits": PLAIN}, cost=_oldest_cost)
def drop(
    state: State,
    _: int,
    log_time_ms: int,
    subscription: str,
    records: int,
    before: int,
    limits: QueueLimits | None = None,
    /,
) -> None:
    """Drop the oldest unleased records below `before` until the queue is within `limits`.

    The command has two forms:

    - With `limits`, the number to drop is worked out here. `records` only estimates the command's cost.
    - Replay only: entries from below feature level 5 have no `limits`, and drop the fixed number `records`. They
      may also drop records at or above `before` that have a delay, TTL, priority or group.
    """
    shared = state.shared[subscription]
    surplus, before = _surplus(state, subscription, records, before, limits)
    shared.dropped_now[OVERFLOW] += overflow.drop_oldest(shared, log_time_ms, surplus, before)


@command(11, arguments={"limits": PLAIN}, cost=_oldest_cost)
def dead_letter(
    state: State,
    _: int,
    log_time_ms: int,
    subscription: str,
    records: int,
    before: int,
    limits: QueueLimits | None = None,
    /,
) -> None:
    """Like `drop`, but put the records into the dead-letter outbox."""
    surplus, before = _surplus(state, subscription, records, before, limits)
    overflow.dead_letter_oldest(state.shared[subscription], log_time_ms, surplus, before)


@command(15, cost=ranges_cost)
def evict(
    state: State, _: int, log_time_ms: int, subscription: str, ranges: Ranges, dead_letters: bool, /
) -> None:
    """Drop or dead-letter the ready records in `ranges`, in the order of that list."""
    shared = state.shared[subscription]
    shared.dropped_now[OVERFLOW] += overflow.evict(shared, log_time_ms, ranges, dead_letters)


def _set_sizes_cost(costs: Costs, subscription: str, runs: Ranges) -> int:
    if not runs:
        return 0
    first, _, _ = runs[0]
    _, last, _ = runs[-1]
    # The cost of the whole span, plus one for each boundary between two runs.
    return len(runs) + costs(subscription, first, last) - 1


@command(16, cost=_set_sizes_cost)
def set_sizes(state: State, _: int, log_time_ms: int, subscription: str, runs: Ranges, /) -> None:
    """Record body sizes, as sorted (first, last, bytes of each), for the unsettled records that have none."""
    if runs:
        _, last, _ = runs[-1]
        state.shared[subscription].window.set_sizes(runs, min(last, state.next_offset - 1))


def _surplus(
    state: State, subscription: str, records: int, before: int, limits: QueueLimits | None
) -> tuple[int, int]:
    """Return how many of the oldest records to evict, and the offset that they all lie below."""
    before = min(before, state.next_offset)
    if limits is None:
        return records, before
    return overflow.count_evictable(state.shared[subscription], state.surplus_records(*limits), before), before
