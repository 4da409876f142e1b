"""Claim idle leases from other consumers, like XCLAIM in Redis Streams."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from node.delivery.history import CLAIMED
from node.delivery.inflight_window import Run
from node.delivery.record_state import LEASED, NEVER_MS
from node.delivery.subscription import SharedSubscription
from node.structures.ranges import Range, normalize, subtract

CLAIM_RUNS_MAX = 100
"""Maximum offset ranges that one claim takes over, so that it blocks the event loop for well under 5 ms."""


def claim(
    shared: SharedSubscription,
    log_time_ms: int,
    lease_id: int,
    consumer: str,
    ranges: Iterable[Sequence[int]],
    lease_ms: int,
    idle_ms: int,
    limit: int,
    count_delivery: bool,
) -> list[tuple[int, int, int]]:
    """Lease to `consumer` up to `limit` records that other consumers have held for at least `idle_ms`.

    If `ranges` is empty, the oldest leases are taken first. `count_delivery` makes the claim a new delivery.
    Records that have expired, are cancelled or would exceed `max_deliveries` go through `requeue` instead. Returns
    the leased (first, last, deliveries) runs.
    """
    window = shared.window
    if lease_id in window.leases.by_id:  # a lease id that still holds records gets no more
        return []
    until_ms = min(log_time_ms + lease_ms, NEVER_MS)
    granted: list[tuple[int, int, int]] = []
    for first, last, state in _idle_runs(shared, log_time_ms - idle_ms, consumer, ranges, limit):
        shared.history.record(CLAIMED, first, last, state)
        deliveries = state.deliveries + 1 if count_delivery else state.deliveries
        max_deliveries = shared.rules.max_deliveries  # 0 means unlimited
        # Excused deliveries were lost through no fault of the record, and do not count toward the limit.
        if max_deliveries > 0 and deliveries - state.excused > max_deliveries:
            shared.requeue(first, last, state, log_time_ms)
            continue
        leased = state.with_kind(LEASED, until_ms, lease_id, consumer, log_time_ms)._replace(deliveries=deliveries)
        if window.attributes:  # leave out records that have expired or are blocked by their message group
            expired_by_ms = log_time_ms if window.expires else 0  # 0 ignores TTLs, which a restore may pause
            leasable = window.attributes.leasable(expired_by_ms, first, last)
        else:
            leasable = [(first, last)]
        if shared.cancelling is not None:
            leasable = subtract(leasable, shared.cancelling.within(first, last))
        for low, high in subtract([(first, last)], leasable):  # the records that were left out
            shared.requeue(low, high, state, log_time_ms)
        for low, high in leasable:  # move these from the old lease to the new one
            window.leave(low, high, state)
            window.enter(low, high, leased)
            granted.append((low, high, deliveries))
    granted.sort()
    if granted:
        held = normalize((first, last) for first, last, _ in granted)
        window.leases.add(lease_id, consumer, held, sum(last - first + 1 for first, last in held))
    return granted


def _idle_runs(
    shared: SharedSubscription, since_ms: int, consumer: str, ranges: Iterable[Sequence[int]], limit: int
) -> list[Run]:
    """Find up to `limit` records that were leased to other consumers at or before `since_ms`."""
    idle: list[Run] = []
    requested = normalize((first, last) for first, last in ranges)
    held = _held_within(shared, requested) if requested else _held_since(shared, since_ms, consumer)
    for first, last, state in held:
        if limit <= 0 or len(idle) >= CLAIM_RUNS_MAX:
            break
        if state.consumer != consumer and state.leased_ms <= since_ms:
            idle.append((first, min(last, first + limit - 1), state))
            limit -= last - first + 1
    return idle


def _held_within(shared: SharedSubscription, ranges: list[Range]) -> Iterator[Run]:
    for first, last in ranges:
        for low, high, state in shared.window.states.within(first, last):
            if state.kind == LEASED:
                yield low, high, state


def _held_since(shared: SharedSubscription, since_ms: int, consumer: str) -> Iterator[Run]:
    """Yield the offset ranges leased to other consumers at or before `since_ms`, oldest lease first."""
    for lease in shared.window.leases.oldest_first():
        if lease.consumer == consumer:
            continue
        for first, last in lease.ranges:
            for low, high, state in shared.window.states.within(first, last):
                if state.lease_id != lease.lease_id:
                    continue
                if state.leased_ms > since_ms:  # this lease is too recent, and so are all later ones
                    return
                yield low, high, state
