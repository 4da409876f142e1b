"""Command handlers that lease records to consumers and settle those leases."""

from __future__ import annotations

from node.delivery import claim, visibility
from node.delivery.discard_counts import UNDECODABLE
from node.delivery.lease_owners import is_sqs_owner
from node.delivery.record_state import FREE, LEASED
from node.delivery.subscription import LeaseItem, Settled
from node.state.handlers.interface import State


def lease(
    state: State,
    lease_id: int,
    log_time_ms: int,
    subscription: str,
    consumer: str,
    lease_ms: int,
    ranges: list[list[int]],
    whole_groups: bool = False,
    large: bool = False,
) -> tuple[int, list[tuple[int, int, int]]]:
    """Lease records to a consumer. Return the lease id and the (first, last, delivery count) ranges."""
    shared = state.shared.get(subscription)
    if shared is None:
        return lease_id, []
    if is_sqs_owner(consumer):
        visibility.dead_letter_exhausted(shared, ranges)
    grant = shared.lease_groups if whole_groups else shared.lease
    runs = grant(log_time_ms, lease_id, consumer, ranges, lease_ms, large=large)
    return lease_id, state.compaction.skip_gaps(runs, log_time_ms, shared) if state.compaction else runs


def claim_idle(
    state: State,
    lease_id: int,
    log_time_ms: int,
    subscription: str,
    consumer: str,
    lease_ms: int,
    ranges: list[list[int]],
    idle_ms: int,
    limit: int,
    count_delivery: bool,
) -> tuple[int, list[tuple[int, int, int]]]:
    """Take over other consumers' idle leases. Return the new lease id and (first, last, delivery count) ranges."""
    shared = state.shared.get(subscription)
    if shared is None:
        return lease_id, []
    return lease_id, claim.claim(
        shared, log_time_ms, lease_id, consumer, ranges, lease_ms, idle_ms, limit, count_delivery
    )


def make_durable(
    state: State,
    _: int,
    log_time_ms: int,
    subscription: str,
    consumer: str,
    lease_ms: int,
    ranges: list[list[int]],
    lease_id: int,
    leased_ms: int,
) -> None:
    state.shared[subscription].make_durable(leased_ms, lease_id, consumer, ranges, lease_ms)


def ack(state: State, _: int, log_time_ms: int, subscription: str, items: list[LeaseItem]) -> Settled:
    shared = state.shared.get(subscription)
    return shared.ack(log_time_ms, items) if shared else _all_lost(items)


def ack_delivered(state: State, _: int, log_time_ms: int, subscription: str, items: list[LeaseItem]) -> Settled:
    """Acknowledge records whatever became of their leases. Those that are being moved or are locked stay."""
    shared = state.shared.get(subscription)
    if shared is None:
        return _all_lost(items)
    window, count = shared.window, 0
    for _, first, last in items:
        for low, high, record in window.runs(first, last):
            if record.deliveries and (record.kind == LEASED or record.kind in FREE):
                shared.history.ack(log_time_ms, low, high, record)
                window.leave(low, high, record)
                window.finish(low, high)
                count += high - low + 1
    return Settled(count, [])


def ack_soft(state: State, _: int, log_time_ms: int, subscription: str, items: list[LeaseItem]) -> Settled:
    return state.shared[subscription].ack_soft(log_time_ms, items)


def return_(
    state: State, _: int, log_time_ms: int, subscription: str, items: list[LeaseItem], delay_ms: int
) -> Settled:
    shared = state.shared.get(subscription)
    return shared.return_(log_time_ms, items, delay_ms) if shared else _all_lost(items)


def release(state: State, _: int, log_time_ms: int, subscription: str, items: list[LeaseItem]) -> Settled:
    shared = state.shared.get(subscription)
    return shared.return_(log_time_ms, items, count_delivery=False) if shared else _all_lost(items)


def extend(
    state: State, _: int, log_time_ms: int, subscription: str, items: list[LeaseItem], lease_ms: int
) -> Settled:
    shared = state.shared.get(subscription)
    return shared.extend(log_time_ms, items, lease_ms) if shared else _all_lost(items)


def set_visibility(
    state: State, _: int, log_time_ms: int, subscription: str, items: list[LeaseItem], hidden_ms: int
) -> Settled:
    shared = state.shared.get(subscription)
    return visibility.set_visibility(shared, log_time_ms, items, hidden_ms) if shared else _all_lost(items)


def reject(
    state: State, _: int, log_time_ms: int, subscription: str, items: list[LeaseItem], error: str = ""
) -> Settled:
    shared = state.shared.get(subscription)
    if shared is None:
        return _all_lost(items)
    settled = shared.reject(log_time_ms, items)
    state.collect_dead_letters(subscription, log_time_ms, error)
    return settled


def drop_undecodable(state: State, _: int, log_time_ms: int, subscription: str, items: list[LeaseItem]) -> None:
    shared = state.shared.get(subscription)
    if shared is not None:
        shared.dropped_now[UNDECODABLE] += shared.ack(log_time_ms, items).records


def _all_lost(items: list[LeaseItem]) -> Settled:
    return Settled(0, [(first, last) for _, first, last in items])
