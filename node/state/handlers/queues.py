"""Command handlers for queue settings, purge and overflow."""

from __future__ import annotations

from typing import Any

from node.delivery import overflow, purge
from node.delivery.discard_counts import OVERFLOW, PURGED
from node.delivery.record_state import Rules
from node.state.handlers.interface import State
from node.structures.incremental_free import discard

Keeps = tuple[int | None, int | None]
"""A queue's (maximum records, maximum bytes). None means unlimited."""


def configure(state: State, _: int, stamp: int, subscription: str, rules: list[Any]) -> None:
    if subscription in state.shared:
        state.shared[subscription].rules = Rules(*rules)


def heed(state: State, _: int, stamp: int, version: int) -> None:
    """Raise the catalogue version that a leader needs before it may serve."""
    state.heeded_version = max(state.heeded_version, version)


def purge_step(
    state: State, _: int, stamp: int, subscription: str, first: int, before: int, leased: bool
) -> tuple[int, int, bool]:
    """Return (records dropped, offset to resume at, whether the purge is complete)."""
    shared = state.shared.get(subscription)
    if shared is None:
        return 0, before, True
    before = min(before, state.next_offset)
    gone, until = purge.purge(shared, stamp, first, before, leased)
    shared.dropped_now[PURGED] += gone
    if shared.discarded:
        discard(shared.discarded)
    return gone, until, until >= before and not shared.discarded


def drop(state: State, _: int, stamp: int, subscription: str, *which: Any) -> None:
    shared = state.shared[subscription]
    shared.dropped_now[OVERFLOW] += overflow.drop_oldest(shared, stamp, *_surplus(state, subscription, *which))


def dead_letter(state: State, _: int, stamp: int, subscription: str, *which: Any) -> None:
    overflow.give_up_oldest(state.shared[subscription], stamp, *_surplus(state, subscription, *which))


def _surplus(
    state: State, subscription: str, records: int, before: int, keeps: Keeps | None = None
) -> tuple[int, int]:
    """Return how many of the oldest records to evict, and the offset that they all lie below."""
    before = min(before, state.next_offset)
    if keeps is None:
        return records, before
    return overflow.older(state.shared[subscription], state.surplus_records(*keeps), before), before
