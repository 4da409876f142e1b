"""Command handlers that create, configure, delete, seek and filter a topic's shared subscriptions.

A subscription that is recreated under the same name gets a higher id. Commands carry the id, so that a late one
never changes or deletes the newer subscription.

A shared subscription consumes a topic like a queue. Its `shared` has the delivery state of its records, and its
`outbox` has the dead letters that have yet to reach its dead-letter queue. If it has a filter or is ordered, the
leader checks the records in order, and `filtered_until` is the first offset that is still unchecked.

Each handler takes (state, lease id, log time, *arguments); see declaration.py.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from cluster.model.features import LEVEL_11
from node.delivery import key_order
from node.delivery.discard_counts import DEAD_LETTER_UNSET, SEEK, skipped_by_seek
from node.delivery.record_state import DeliveryRules
from node.delivery.subscription import SharedSubscription
from node.state.commands.argument_levels import RULES
from node.state.commands.dead_letters import DISCARD_RUNS_MAX
from node.state.commands.declaration import ENTRY_RANGES_MAX, command
from node.state.commands.interface import State
from node.state.subscriptions import NO_FILTER, TopicSubscription
from node.structures.ranges import subtract


@command(7)
def subscribe(state: State, _: int, log_time_ms: int, subscription: str, offset: int, /) -> None:
    """Create only a shared subscription's delivery state. Unlike `create`, this gives it no id or rules.

    Replay only: no code proposes it. Only logs from before 0.1.0 can have it.
    """
    if subscription not in state.shared:
        state.shared[subscription] = SharedSubscription(max(offset, state.start_offset))
        state.transactions.reset_subscription(subscription)


@command(35, arguments={"rules": RULES})
def create(
    state: State,
    _: int,
    log_time_ms: int,
    name: str,
    subscription_id: int,
    offset: int,
    rules: list[Any],
    has_filter: bool,
    /,
) -> bool:
    """Create a subscription, replacing an older one of the same name. Return whether it was created."""
    subscription = state.topic_subscriptions.get(name)
    if subscription is not None and subscription.subscription_id >= subscription_id:
        return False
    if subscription is not None:
        state.discards.delete(name, subscription.shared, state.next_offset)  # counts its backlog as discarded
    start = _clamp(state, offset)
    shared = SharedSubscription(start)
    state.shared[name] = shared
    shared.rules = DeliveryRules(*rules)
    state.may_be_fair = True  # makes the leader check whether the rules have `fair_by`
    filtered_until = start if has_filter or shared.rules.ordered else NO_FILTER
    state.topic_subscriptions[name] = TopicSubscription(subscription_id, shared, filtered_until)
    state.transactions.reset_subscription(name)
    state.subscriptions_changed = True
    return True


@command(102, arguments={"rules": RULES})
def configure(
    state: State,
    _: int,
    log_time_ms: int,
    name: str,
    subscription_id: int,
    rules: list[Any],
    queue: str,
    version: int,
    /,
) -> None:
    """Apply settings, unless they are older than the current ones.

    `queue` is the dead-letter queue. Without one, each call discards some pending dead letters.
    """
    subscription = _find(state, name, subscription_id)
    if subscription is None:
        return
    shared = subscription.shared
    outbox = subscription.outbox
    current_version = outbox.target.version  # the catalogue version of both the target and the rules
    if version > current_version:
        was_ordered = shared.rules.ordered
        shared.rules = DeliveryRules(*rules)
        if shared.rules.ordered and not was_ordered:
            key_order.read_keys_again(shared.window, shared.window.floor)
        state.may_be_fair = True  # makes the leader check whether the rules have `fair_by`
        outbox.set_subscription_target(queue, version)
    # Without a dead-letter queue, discard the pending dead letters. The budget bounds one command's work.
    budget = DISCARD_RUNS_MAX
    while outbox and not outbox.target.queue and budget > 0:
        offset_range = outbox.pop()
        budget -= max(1, shared.cost(*offset_range))
        shared.dropped_now[DEAD_LETTER_UNSET] += shared.finish_dead_letters(*offset_range)


@command(36)
def delete(state: State, _: int, log_time_ms: int, name: str, subscription_id: int, /) -> bool:
    """Delete a subscription, unless a newer one has its name."""
    subscription = state.topic_subscriptions.get(name)
    if subscription is None or subscription.subscription_id > subscription_id:
        return False
    state.discards.delete(name, subscription.shared, state.next_offset)
    del state.topic_subscriptions[name], state.shared[name]
    state.subscriptions_changed = True
    return True


@command(37)
def seek(state: State, _: int, log_time_ms: int, name: str, subscription_id: int, offset: int, /) -> int | None:
    """Restart a subscription at an offset. Return the clamped offset, or None if the subscription is gone."""
    subscription = _find(state, name, subscription_id)
    if subscription is None:
        return None
    start = _clamp(state, offset)
    subscription.shared.dropped_now[SEEK] += skipped_by_seek(subscription.shared, start)
    subscription.shared.seek(start)
    # A filter must check the records again from the new position on.
    window = subscription.shared.window
    has_filter = window.filtered_until != NO_FILTER
    window.filtered_until = start if has_filter else NO_FILTER
    state.transactions.reset_subscription(name)
    return start


@command(38, arguments={"keys": LEVEL_11}, cost=ENTRY_RANGES_MAX)
def apply_filter(
    state: State,
    _: int,
    log_time_ms: int,
    name: str,
    subscription_id: int,
    first: int,
    end: int,
    unmatched: list[list[int]],
    keys: list[list[int]] | None = None,
    /,
) -> bool:
    """Mark [first, end) as checked against the filter, and drop the ranges that do not match.

    For an ordered subscription, `keys` has a `KeyRun` for the other records that have a key.
    """
    subscription = _find(state, name, subscription_id)
    if subscription is None or subscription.filtered_until != first:
        return False  # a seek or trim happened after the leader scanned these records
    if subscription.shared.rules.ordered != (keys is not None):
        return False  # the setting has changed since
    for low, high in unmatched:
        # Unchecked records are normally not leased yet. But a late lease command that was meant for a deleted
        # subscription of the same name may have taken them, so drop leased ones too.
        subscription.shared.drop(log_time_ms, first=low, last=high, leased=True)
    if keys:
        key_order.group_by_key(subscription.shared.window, list(_visible(state, keys)))
    subscription.shared.window.advance_filter(end)
    return True


def _visible(state: State, keys: list[list[int]]) -> Iterator[key_order.KeyRun]:
    """Leave out aborted and compacted records. A lease drops those, and without a group it drops many at once."""
    aborted = state.transactions.aborted
    for first, last, key in keys:
        ranges = state.compaction.kept(first, last) if state.compaction else [(first, last)]
        if aborted:
            ranges = subtract(ranges, aborted.overlapping(first, last))
        for low, high in ranges:
            yield low, high, key


@command(39)
def dead_lettered(
    state: State,
    _: int,
    log_time_ms: int,
    name: str,
    subscription_id: int,
    first: int,
    last: int,
    epoch: int | None = None,
    /,
) -> bool:
    """Confirm that a subscription's oldest pending dead letters are stored in its dead-letter queue.

    `epoch` is the producer epoch with which they were sent.

    Replay only: entries from below feature level 6 lack it.
    """
    subscription = _find(state, name, subscription_id)
    if subscription is None:
        return False
    # A change of the dead-letter queue starts a new epoch. `sent` advances the current epoch's sequence number,
    # which a batch from an earlier epoch must not do.
    is_current_epoch = epoch is None or epoch == subscription.outbox.epoch
    if not subscription.outbox.complete(first, last, sent=is_current_epoch):
        return False
    subscription.shared.finish_dead_letters(first, last)
    return True


def _find(state: State, name: str, subscription_id: int) -> TopicSubscription | None:
    subscription = state.topic_subscriptions.get(name)
    return subscription if subscription is not None and subscription.subscription_id == subscription_id else None


def _clamp(state: State, offset: int) -> int:
    """Clamp an offset to the log.

    An offset past the end becomes the last stable offset, so open transactions' records are delivered on commit.
    """
    if offset > state.next_offset:
        return state.last_stable_offset
    return max(offset, state.start_offset)
