"""A leader's view of a queue, shared subscription or Redis group: its figures, and why messages are not moving.

The window's `ready` records wait for a consumer, and the `reserved` ones have been picked for one. If the
subscription has a filter, delivery stops at `filtered_until`, where the filter has got to.
"""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

import trio

from cluster.admission.limit_log import limit_code
from cluster.admission.limits import Backlog
from node.delivery.inflight_window import WINDOW_LIMIT, InflightWindow
from node.delivery.record_state import DEAD_LETTER_PENDING, DELAYED, HELD, READY, UNDELIVERED
from node.partition.actor import Partition
from node.partition.consuming.filter_scan import KEY_LIMIT, is_at_key_limit
from node.partition.consuming.tenant_scan import TENANT_LIMIT
from node.partition.counts import count_subscription, count_unread, first_unread
from node.state.machine import PartitionState
from node.state.redis.stream_groups import StreamGroup
from plait.wire.errors import Unavailable

POLLED_MS = 30_000
"""How long a pull consumer counts as a consumer after its last request."""
STALLED_MS = 60_000
"""How long after its last ack a subscription still counts as making progress."""
UNACKNOWLEDGED_MS = 300_000
"""How long consumers may hold messages without an ack when no other message waits for them."""
TRANSACTION_MS = 5_000
"""The age at which a message that an open transaction locks is reported."""
ARCHIVE_WAIT_S = 0.05
"""How long a report waits for a read from the archive."""
REDELIVERIES = 5
"""The delivery count at which the oldest message is reported."""
OF_SUBSCRIPTION = "of_subscription"
"""An extra item in `stuck`, after "paused". It tells a paused subscription of a topic from a paused queue."""
AWAITS_COMMIT = "awaits_commit"
"""A code that reports no problem. A reader's next record is in a transaction that has only just begun."""
PROGRESS = "progress"
"""A code that reports no problem. It is listed in `stuck` if a consumer has settled a message recently. When the
partitions' reports are combined, it overrides the stalls that other partitions report.
"""


class DeliveryReport(NamedTuple):
    """One subscription in one partition."""

    backlog: int
    leased: int
    delayed: int
    consumers: int
    oldest_age_ms: int | None
    """None if a Redis group's oldest unacknowledged entry has been trimmed from the stream."""
    stuck: list[str]
    """Codes from node/broker/overview/stuck.py. A space and a cause may follow a code."""
    dead_letters: int = 0


def report_delivery(partition: Partition, name: str, now_ms: int) -> DeliveryReport:
    """Report a shared subscription, or a queue under the name QUEUE_SUBSCRIPTION. `now_ms` is the log time."""
    state = partition.state
    dispatcher = partition.dispatcher
    shared = state.shared[name]
    window = shared.window
    _, polled_ms = dispatcher.activity(name)
    consumers = dispatcher.consumer_count(name)
    if not consumers and now_ms - polled_ms < POLLED_MS:
        consumers = 1  # a pull consumer, which has polled recently
    backlog, leased, delayed, dead_letters = count_subscription(partition, name)
    if state.is_queue:
        problem = partition.movers.dead_letter_problem
    else:
        subscription_id = state.topic_subscriptions[name].subscription_id
        problem = partition.subscription_sync.dead_letter_problem(subscription_id)
    since_settled_ms = now_ms - shared.history.last_settled_ms()
    stuck = [PROGRESS] if since_settled_ms < STALLED_MS else []
    if shared.rules.paused:
        stuck += ["paused", OF_SUBSCRIPTION] if name else ["paused"]  # a queue's `name` is empty
    if dead_letters and problem:
        stuck.append(f"dead_letters_blocked {problem}")
    if not backlog:
        return DeliveryReport(
            backlog=0,
            leased=0,
            delayed=0,
            consumers=consumers,
            oldest_age_ms=0,
            stuck=stuck,
            dead_letters=dead_letters,
        )
    oldest_age_ms = age_ms(partition, _oldest_offset(state, window), now_ms)
    report = DeliveryReport(backlog, leased, delayed, consumers, oldest_age_ms, stuck, dead_letters)
    is_full = not window.free_capacity(dispatcher.allows_large_windows())
    # Report a full window only if it holds back records that could otherwise be delivered.
    if is_full and window.end < min(state.last_stable_offset, window.filtered_until):
        cause = f"new messages wait while {window.outstanding:,} are unacknowledged or wait for a retry"
        stuck.append(limit_code(WINDOW_LIMIT, cause))
    has_unread_keys = shared.rules.ordered and window.filtered_until < state.last_stable_offset
    needs_keys = has_unread_keys and not window.ready.count
    if needs_keys and is_at_key_limit(window, has_spare_memory=dispatcher.allows_large_windows()):
        cause = f"new keys wait while {window.attributes.records:,} messages wait behind others of their key"
        stuck.append(limit_code(KEY_LIMIT, cause))
    reason = _tenant_limit(partition, name) if shared.fair is not None else ""
    if reason:
        stuck.append(limit_code(TENANT_LIMIT, f"newer messages cannot overtake the backlog, because {reason}"))
    if code := _diagnose(partition, name, report, since_settled_ms, now_ms):
        stuck.append(code)
    return report


def _oldest_offset(state: PartitionState, window: InflightWindow) -> int:
    return window.floor if window.floor < window.end else first_unread(state, window.end)


def report_unread(partition: Partition, offset: int, now_ms: int) -> DeliveryReport:
    """Report the lag of a reader or consumer group that has got as far as `offset`."""
    state = partition.state
    lag = count_unread(state, offset)
    first = first_unread(state, offset)
    age = age_ms(partition, first, now_ms)
    if not lag or first < state.last_stable_offset:
        return DeliveryReport(lag, leased=0, delayed=0, consumers=0, oldest_age_ms=age, stuck=[])
    stuck = ["open_transaction" if age >= TRANSACTION_MS else AWAITS_COMMIT]
    return DeliveryReport(lag, leased=0, delayed=0, consumers=0, oldest_age_ms=age, stuck=stuck)


def _tenant_limit(partition: Partition, name: str) -> str:
    """Return the limit that keeps a fair subscription, whose tenants take turns, from indexing more, or ""."""
    scans = partition.leader.tenant_scans if partition.leader is not None else None
    return scans.by_subscription[name].limit() if scans is not None else ""


def _diagnose(partition: Partition, name: str, report: DeliveryReport, since_settled_ms: int, now_ms: int) -> str:
    """Return the code of the reason why a backlog does not move, or an empty string."""
    state = partition.state
    dispatcher = partition.dispatcher
    age = report.oldest_age_ms or 0
    window = state.shared[name].window
    deliverable_end = min(state.last_stable_offset, window.filtered_until)
    # Never-delivered records that the leader has already picked for a consumer.
    assigned = sum(last - first + 1 for first, last in window.reserved.ranges_from(window.end))
    undelivered = first_unread(state, window.end)
    has_ready = window.ready.count > 0 or deliverable_end - undelivered > assigned
    # The filter runs only while there are consumers.
    awaits_filter = max(deliverable_end, undelivered) < state.last_stable_offset
    if not report.consumers and (has_ready or awaits_filter):
        return "no_consumers"
    archive_problem = dispatcher.archive_problem(name)
    if has_ready and archive_problem:
        return f"archive_unreadable {archive_problem}"
    limiter = partition.policy.limiter
    if has_ready and limiter is not None and limiter.is_exhausted(name):
        return "rate_limited"
    lease_age_ms = _oldest_lease_age_ms(window, now_ms)
    last_assigned_ms, _ = dispatcher.activity(name)
    # Delivery has stalled if the oldest lease is old, and no consumer was given a record lately. Without any
    # lease, the oldest record's age counts instead.
    waited_ms = lease_age_ms if window.leased_count or dispatcher.soft.records(name) else age
    is_stalled = waited_ms >= STALLED_MS and now_ms - last_assigned_ms >= STALLED_MS
    if is_stalled:
        if has_ready and dispatcher.is_out_of_credit(name, single=partition.policy.single):
            return "prefetch_full"
        # A READY record that is neither leasable nor reserved waits for an earlier record of its message group.
        if not has_ready and len(window.attributes.groups) and window.counts[READY] > window.reserved.count:
            return "blocked_group"
    if lease_age_ms >= UNACKNOWLEDGED_MS and since_settled_ms >= UNACKNOWLEDGED_MS:
        return "unacknowledged"
    oldest = window.states.get(window.floor) or UNDELIVERED
    # Either an open transaction has acked the oldest record (HELD), or that record is not stable yet.
    awaits_transaction = oldest.kind == HELD or state.last_stable_offset <= _oldest_offset(state, window)
    if awaits_transaction:
        return "open_transaction" if age >= TRANSACTION_MS else ""
    is_retried = oldest.deliveries >= REDELIVERIES and oldest.kind != DEAD_LETTER_PENDING
    if is_retried and oldest.kind != DELAYED and now_ms - oldest.first_delivery_ms >= STALLED_MS:
        return "redelivering"
    has_only_delayed = report.delayed and not (has_ready or report.leased)
    return "delayed" if has_only_delayed else ""


def _oldest_lease_age_ms(window: InflightWindow, now_ms: int) -> int:
    """Return the age of the oldest replicated lease, or 0."""
    lease = next(iter(window.leases.by_id.values()), None)
    runs = window.runs_of_lease(lease, limit=1) if lease is not None else []
    if not runs:
        return 0
    _first_offset, _last_offset, record_state = runs[0]
    return now_ms - record_state.leased_ms


async def report_redis_groups(partition: Partition, now_ms: int) -> dict[bytes, DeliveryReport]:
    """Report each Redis group. Its backlog is the unread and the pending entries. Raises PlaitError."""
    groups = sorted(partition.state.stream_groups.groups.items())
    return {name: await _report_redis_group(partition, group, now_ms) for name, group in groups}


async def _report_redis_group(partition: Partition, group: StreamGroup, now_ms: int) -> DeliveryReport:
    state = partition.state
    consumers = group.consumers.values()
    is_current = group.last_id >= state.stream.last_id
    cursor = state.next_offset if is_current else await _cursor(partition, group)
    unread = state.stream.count(cursor, state.next_offset)
    pending = len(group.pending)
    unread_ms = age_ms(partition, cursor, now_ms) if unread else 0
    age: int | None = unread_ms
    if pending:
        oldest_id = next(group.pending.ids())
        offset = group.pending[oldest_id].offset
        age = max(unread_ms, age_ms(partition, offset, now_ms)) if offset >= state.start_offset else None
    polled_ms = max((max(consumer.seen_ms, consumer.polled_ms) for consumer in consumers), default=0)
    stuck = []
    # The consumers are idle if none has polled for POLLED_MS, and an unread entry has waited that long too. The
    # second test excuses a consumer in a long blocking read, which gets a new entry at once without polling.
    if unread and (not consumers or min(now_ms - polled_ms, unread_ms) >= POLLED_MS):
        stuck.append("idle_consumers" if consumers else "no_consumers")
    elif pending and now_ms - max((consumer.active_ms for consumer in consumers), default=0) >= UNACKNOWLEDGED_MS:
        stuck.append("unacknowledged")
    return DeliveryReport(
        backlog=unread + pending,
        leased=pending,
        delayed=0,
        consumers=len(consumers),
        oldest_age_ms=age,
        stuck=stuck,
    )


async def _cursor(partition: Partition, group: StreamGroup) -> int:
    """Return the offset of a Redis group's first unread entry.

    If that needs the archive and it is slow, return the first offset that is still on the nodes' disks instead.
    """
    if not partition.state.tier.spans:  # no entry is only in the archive, so no timeout is needed
        return await partition.stream.seek(group.last_id + 1)
    with trio.move_on_after(ARCHIVE_WAIT_S), suppress(Unavailable):
        return await partition.stream.seek(group.last_id + 1)
    return partition.state.tier.end  # the archive was too slow or unavailable


def age_ms(partition: Partition, offset: int, now_ms: int) -> int:
    """Return how long ago the first record at or after `offset` was stored, or 0 if there is none."""
    state = partition.state
    offset = max(offset, state.start_offset)
    return max(0, now_ms - state.time_index.stored_by_ms(offset)) if offset < state.next_offset else 0


def is_disk_full(partition: Partition) -> bool:
    return partition.admission.lacks_disk_space(Backlog(partition.state.backlog_records(), size_bytes=0))
