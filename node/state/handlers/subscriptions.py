"""Command handlers that create, delete, seek and filter a topic's shared subscriptions."""

from __future__ import annotations

from typing import Any

from node.delivery.discard_counts import SEEK, skipped_by_seek
from node.delivery.record_state import Rules
from node.delivery.subscription import SharedSubscription
from node.state.handlers.interface import State
from node.state.subscriptions import NO_FILTER, Subscribed
from node.structures.ranges import Range


def subscribe(state: State, _: int, stamp: int, subscription: str, offset: int) -> None:
    if subscription not in state.shared:
        state.shared[subscription] = SharedSubscription(max(offset, state.start_offset))
        state.transactions.hide(subscription)


def share(
    state: State,
    _: int,
    stamp: int,
    name: str,
    subscription_id: int,
    offset: int,
    rules: list[Any],
    has_filter: bool,
) -> bool:
    """Create a subscription, replacing an older one of the same name. Return whether it was created."""
    found = state.subscribed.get(name)
    if found is not None and found.subscription_id >= subscription_id:
        return False
    if found is not None:
        state.discards.delete(name, found.shared, state.next_offset)
    at = _within(state, offset)
    shared = state.shared[name] = SharedSubscription(at)
    shared.rules = Rules(*rules)
    state.subscribed[name] = Subscribed(subscription_id, shared, at if has_filter else NO_FILTER)
    state.transactions.hide(name)
    state.resubscribed = True
    return True


def unshare(state: State, _: int, stamp: int, name: str, subscription_id: int) -> bool:
    found = state.subscribed.get(name)
    if found is None or found.subscription_id > subscription_id:
        return False
    state.discards.delete(name, found.shared, state.next_offset)
    del state.subscribed[name], state.shared[name]
    state.resubscribed = True
    return True


def seek(state: State, _: int, stamp: int, name: str, subscription_id: int, offset: int) -> int | None:
    found = state.subscribed.get(name)
    if found is None or found.subscription_id != subscription_id:
        return None
    at = _within(state, offset)
    found.shared.dropped_now[SEEK] += skipped_by_seek(found.shared, at)
    found.shared.seek(at)
    found.shared.window.until = NO_FILTER if found.sifted == NO_FILTER else at
    state.transactions.hide(name)
    return at


def sift(
    state: State,
    _: int,
    stamp: int,
    name: str,
    subscription_id: int,
    first: int,
    behind: int,
    unwanted: list[Range],
) -> bool:
    found = state.subscribed.get(name)
    if found is None or (found.subscription_id, found.sifted) != (subscription_id, first):
        return False  # a seek or trim happened after the leader scanned these records
    for low, high in unwanted:
        # They may be leased, by a selection made for an earlier subscription of the same name.
        found.shared.drop(stamp, high, low, leased=True)
    found.shared.window.sifted_to(behind)
    return True


def lettered(state: State, _: int, stamp: int, name: str, subscription_id: int, first: int, last: int) -> bool:
    found = state.subscribed.get(name)
    if found is None or found.subscription_id != subscription_id or not found.outbox.done(first, last):
        return False
    found.shared.given_up(first, last)
    return True


def _within(state: State, offset: int) -> int:
    """Clamp an offset to the log.

    An offset past the end becomes the last stable offset, so open transactions' records are delivered on commit.
    """
    return max(offset, state.start_offset) if offset <= state.next_offset else state.readable_next
