"""Operation cost, measured in function calls, is independent of backlog size."""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

from node.delivery.attributes import RecordAttributes
from node.delivery.overflow import count_evictable, drop_oldest
from node.delivery.subscription import DUE_RUNS_MAX, SharedSubscription
from node.dispatch.lease_selector import LeaseSelector

FEW, MANY = 500, 10_000
LEASES = 200


def calls(work: Callable[[], Any]) -> int:
    """Count the Python calls that `work` makes, including generator steps."""
    count = 0

    def note(frame: FrameType, event: str, argument: object) -> None:
        nonlocal count
        count += event == "call"

    before = sys.getprofile()
    sys.setprofile(note)
    try:
        work()
    finally:
        sys.setprofile(before)
    return count


def waiting(records: int) -> SharedSubscription:
    """Build a fragmented backlog in which neighbouring records differ in priority."""
    queue = SharedSubscription()
    for offset in range(0, 2 * records, 2):
        queue.add_records(0, RecordAttributes(offset, offset, priority=offset % 10))
        queue.skip(offset + 1, offset + 1)
    return queue


def test_lease_cost_is_independent_of_backlog() -> None:
    def cost(records: int) -> int:
        queue = waiting(records)

        def work() -> None:
            for number in range(LEASES):
                offset = 2 * number
                queue.lease(1, number, "1.1.1", [(offset, offset)], 1_000 + number)
                queue.return_(1, [(number, offset, offset)])

        return calls(work)

    assert cost(MANY) < 1.1 * cost(FEW)


def test_first_selection_cost_is_independent_of_backlog() -> None:
    def cost(records: int) -> int:
        queue = waiting(records)
        return calls(lambda: LeaseSelector(queue).choose(10, 2 * records))

    assert cost(MANY) == cost(FEW)


def test_expired_leased_records_cost_nothing_until_requeued() -> None:
    def held(records: int) -> SharedSubscription:
        queue = SharedSubscription()
        for offset in range(records):
            queue.add_records(0, RecordAttributes(offset, offset, expires_at_ms=100 + offset))
        queue.lease(1, 1, "1.1.1", [(0, records - 1)], 1_000_000)
        return queue

    few, many = held(FEW), held(MANY)
    assert calls(lambda: many.due(500_000)) == calls(lambda: few.due(500_000))
    assert many.next_deadline_ms() == 1_000_001, "the end of their lease"
    many.return_(500_000, [(1, 0, MANY - 1)])
    assert many.due(500_000) == DUE_RUNS_MAX
    assert many.window.would_lease(500_000, [(0, many.window.end - 1)]) == [], "all of them have expired"


def test_eviction_cost_is_independent_of_lease_count() -> None:
    def cost(records: int) -> int:
        queue = waiting(records)
        for number in range(records - 10):
            queue.lease(1, number, "1.1.1", [(2 * number, 2 * number)], 1_000 + number)
        drop_oldest(queue, 1, 1, 2 * records)
        return calls(lambda: drop_oldest(queue, 1, count_evictable(queue, 1, 2 * records), 2 * records))

    assert cost(MANY) == cost(FEW)


def test_large_eviction_is_incremental() -> None:
    def cost(records: int) -> int:
        queue = waiting(records)
        return calls(lambda: drop_oldest(queue, 1, count_evictable(queue, records, 2 * records), 2 * records))

    assert cost(MANY) == cost(FEW)
