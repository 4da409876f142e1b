"""Command handlers for queue settings, purge and overflow."""

from __future__ import annotations

from typing import Any

from node.delivery import overflow, purge
from node.delivery.discard_counts import OVERFLOW, PURGED
from node.delivery.record_state import Rules
from node.state.handlers.interface import State
from node.structures.incremental_free import discard

Keeps = tuple[int | None, int | None]
"""Records and bytes that a queue may have; None: any number."""


def configure(state: State, _: int, stamp: int, subscription: str, rules: list[Any]) -> None:
    if subscription in state.shared:
        state.shared[subscription].rules = Rules(*rules)


def heed(state: State, _: int, stamp: int, version: int) -> None:
    """Nothing, if it comes behind a later one."""
    state.heeded_version = max(state.heeded_version, version)


def purge_step(
    state: State, _: int, stamp: int, subscription: str, first: int, before: int, leased: bool
) -> tuple[int, int, bool]:
    """How many records are gone; from which offset on to go on; whether it is over."""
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
    """Command.DROP."""
    shared = state.shared[subscription]
    shared.dropped_now[OVERFLOW] += overflow.drop_oldest(shared, stamp, *_surplus(state, subscription, *which))


def dead_letter(state: State, _: int, stamp: int, subscription: str, *which: Any) -> None:
    """Command.DEAD_LETTER."""
    overflow.give_up_oldest(state.shared[subscription], stamp, *_surplus(state, subscription, *which))


def _surplus(
    state: State, subscription: str, records: int, before: int, keeps: Keeps | None = None
) -> tuple[int, int]:
    """How many of the oldest records go, and before which offset all of them lie."""
    before = min(before, state.next_offset)
    if keeps is None:
        return records, before
    return overflow.older(state.shared[subscription], state.surplus_records(*keeps), before), before
