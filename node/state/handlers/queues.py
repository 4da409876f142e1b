"""Command handlers for queue settings, purge and overflow."""

from __future__ import annotations

from typing import Any

from node.delivery import overflow, purge
from node.delivery.discard_counts import OVERFLOW, PURGED
from node.delivery.record_state import Rules
from node.state.forward_dedup import NODE_BITS
from node.state.handlers.interface import State
from node.state.subscriptions import QUEUE_SUBSCRIPTION
from node.structures.incremental_free import free_chunk

QueueLimits = tuple[int | None, int | None]
"""A queue's (maximum records, maximum bytes). None means unlimited."""


def configure(state: State, _: int, log_time_ms: int, subscription: str, rules: list[Any]) -> None:
    if subscription in state.shared:
        state.shared[subscription].rules = Rules(*rules)


def settings_barrier(state: State, _: int, log_time_ms: int, version: int) -> None:
    """Require leaders of this partition to have the settings of at least catalogue `version` before serving."""
    state.barrier_version = max(state.barrier_version, version)


def count_discards(state: State, _: int, log_time_ms: int, incarnation: int, total: int) -> None:
    node, known = incarnation >> NODE_BITS, state.discards.node_totals
    newest, counted = known.get(node, (0, 0))
    if (incarnation, total) > (newest, counted):
        known[node] = incarnation, total
        state.shared[QUEUE_SUBSCRIPTION].dropped_now[OVERFLOW] += total - (counted if incarnation == newest else 0)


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
    """Return (records dropped, offset to resume at, whether the purge is complete).

    The discard `reason` needs ACCOUNTING_FEATURE.
    """
    shared = state.shared.get(subscription)
    if shared is None:
        return 0, before, True
    before = min(before, state.next_offset)
    dropped, until = purge.purge(shared, log_time_ms, first, before, leased)
    shared.dropped_now[reason] += dropped
    if shared.garbage:
        free_chunk(shared.garbage)
    return dropped, until, until >= before and not shared.garbage


def drop(state: State, _: int, log_time_ms: int, subscription: str, *selection: Any) -> None:
    shared = state.shared[subscription]
    shared.dropped_now[OVERFLOW] += overflow.drop_oldest(
        shared, log_time_ms, *_surplus(state, subscription, *selection)
    )


def dead_letter(state: State, _: int, log_time_ms: int, subscription: str, *selection: Any) -> None:
    overflow.dead_letter_oldest(
        state.shared[subscription], log_time_ms, *_surplus(state, subscription, *selection)
    )


def evict(
    state: State, _: int, log_time_ms: int, subscription: str, ranges: list[list[int]], dead_letters: bool
) -> None:
    shared = state.shared[subscription]
    shared.dropped_now[OVERFLOW] += overflow.evict(shared, log_time_ms, ranges, dead_letters)


def _surplus(
    state: State, subscription: str, records: int, before: int, limits: QueueLimits | None = None
) -> tuple[int, int]:
    """Return how many of the oldest records to evict, and the offset that they all lie below."""
    before = min(before, state.next_offset)
    if limits is None:
        return records, before
    return overflow.count_evictable(state.shared[subscription], state.surplus_records(*limits), before), before
