"""A leader's view of one queue or shared subscription: its figures, and why messages are not moving."""

from __future__ import annotations

from typing import NamedTuple

from cluster.admission.limits import Backlog
from node.delivery.record_state import DELAYED, RETURNED
from node.partition.actor import Partition

POLLED_MS = 30_000
"""How long a pull consumer counts as a consumer after its last request."""
STALLED_MS = 1_000
"""How long deliveries must stop before a full prefetch or a blocked message group is reported."""


class DeliveryReport(NamedTuple):
    """One subscription in one partition."""

    backlog: int
    leased: int
    delayed: int
    consumers: int
    oldest_age_ms: int
    stuck: list[str]
    """Codes from node/broker/stuck.py."""


def report_delivery(partition: Partition, name: str, now_ms: int) -> DeliveryReport:
    """Report a shared subscription, or a queue under the name QUEUE_SUBSCRIPTION. `now_ms` is the log time."""
    state, dispatcher = partition.state, partition.dispatcher
    shared = state.shared[name]
    window = shared.window
    granted_ms, polled_ms = dispatcher.activity(name)
    consumers = dispatcher.consumer_count(name) or int(now_ms - polled_ms < POLLED_MS)
    backlog = state.backlog_records() if state.is_queue else shared.backlog_records(state.next_offset)
    stuck = ["dead_letters_blocked"] if state.outbox.records and partition.movers.dead_letter_problem else []
    if not backlog:
        return DeliveryReport(0, 0, 0, consumers, 0, stuck)
    leased = window.leased_count + dispatcher.soft.records(name)
    end = min(state.last_stable_offset, window.filtered_until)
    assigned = sum(last - first + 1 for first, last in window.reserved.ranges_from(window.end))
    ready = window.ready.count + max(0, end - window.end - assigned)
    stalled = now_ms - granted_ms >= STALLED_MS
    if ready > 0:
        if not consumers:
            stuck.append("no_consumers")
        elif partition.policy.next_ns is not None:
            stuck.append("rate_limited")
        elif stalled and dispatcher.is_out_of_credit(name, single=partition.policy.single):
            stuck.append("prefetch_full")
    elif len(window.attributes.groups) and window.counts[RETURNED] > window.reserved.count:
        if stalled:
            stuck.append("blocked_group")
    elif window.counts[DELAYED] and not leased:
        stuck.append("delayed")
    age = age_ms(partition, window.floor, now_ms)
    return DeliveryReport(backlog, leased, window.counts[DELAYED], consumers, age, stuck)


def age_ms(partition: Partition, offset: int, now_ms: int) -> int:
    """Return how long ago the first record at or after `offset` was stored, or 0 if there is none."""
    state = partition.state
    offset = max(offset, state.start_offset)
    return max(0, now_ms - state.time_index.stored_by_ms(offset)) if offset < state.next_offset else 0


def is_disk_full(partition: Partition) -> bool:
    return partition.admission.lacks_disk_space(Backlog(partition.state.backlog_records(), 0))
