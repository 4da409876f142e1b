"""Command handlers that lease records to consumers and settle those leases.

Each of `items` is (lease id, first offset, last offset). Records that their lease no longer holds are "lost".
`shared` is the delivery state of a queue or of a topic's subscription, or None if the subscription was deleted.

Each handler takes (state, lease id, log time, *arguments). That lease id is a fresh one, which only the handlers
that create a lease use. `@command` takes the command's number in the log, an estimate of its work (`cost`), and
whether it acts on existing leases as an ack does (`settles`); see declaration.py.
"""

from __future__ import annotations

from collections.abc import Sequence

from cluster.model.features import LEVEL_11
from node.delivery import claim, visibility
from node.delivery.discard_counts import UNDECODABLE
from node.delivery.lease_owners import is_sqs_owner
from node.delivery.record_state import FREE, LEASED
from node.delivery.subscription import LeaseItem, Renewed, Settled
from node.state.commands.argument_levels import OWNER
from node.state.commands.declaration import ENTRY_RANGES_MAX, Costs, command
from node.state.commands.interface import Ranges, State
from node.structures.ranges import subtract


def _lease_cost(costs: Costs, subscription: str, consumer: str, lease_ms: int, ranges: Ranges, *_: object) -> int:
    return sum([costs(subscription, first, last) for first, last in ranges])


@command(1, arguments=OWNER, cost=_lease_cost)
def lease(
    state: State,
    lease_id: int,
    log_time_ms: int,
    subscription: str,
    consumer: str,
    lease_ms: int,
    ranges: Ranges,
    whole_groups: bool = False,
    large: bool = False,
) -> tuple[int, list[tuple[int, int, int]]]:
    """Lease records to a consumer. Return the lease id and the (first, last, delivery count) ranges.

    With `whole_groups`, the lease may take several records of one message group. `large` selects higher
    in-flight limits.
    """
    shared = state.shared.get(subscription)
    if shared is None:
        return lease_id, []
    if is_sqs_owner(consumer):  # SQS applies the delivery limit on the next receive, not on the requeue
        visibility.dead_letter_exhausted(shared, ranges)
    grant = shared.lease_groups if whole_groups else shared.lease
    runs = grant(log_time_ms, lease_id, consumer, ranges, lease_ms, large=large)
    if state.compaction:  # compaction may have removed some of these records
        runs = state.compaction.skip_gaps(runs, log_time_ms, shared)
    return lease_id, runs


@command(21, arguments=OWNER, cost=ENTRY_RANGES_MAX)
def claim_idle(
    state: State,
    lease_id: int,
    log_time_ms: int,
    subscription: str,
    consumer: str,
    lease_ms: int,
    ranges: Ranges,
    idle_ms: int,
    limit: int,
    count_delivery: bool,
    /,
) -> tuple[int, list[tuple[int, int, int]]]:
    """Take over other consumers' idle leases, and return as `lease` does. Empty ranges match any record."""
    shared = state.shared.get(subscription)
    if shared is None:
        return lease_id, []
    return lease_id, claim.claim(
        shared, log_time_ms, lease_id, consumer, ranges, lease_ms, idle_ms, limit, count_delivery
    )


@command(60, arguments=OWNER, cost=_lease_cost)
def make_durable(
    state: State,
    _: int,
    log_time_ms: int,
    subscription: str,
    consumer: str,
    lease_ms: int,
    ranges: Ranges,
    lease_id: int,
    leased_ms: int,
    /,
) -> None:
    """Replicate a soft lease: one that existed only in the leader's memory until now.

    It keeps its original `lease_id` and start time, `leased_ms`. `lease_ms` is its duration.
    """
    state.shared[subscription].make_durable(leased_ms, lease_id, consumer, ranges, lease_ms)


@command(2, settles=True)
def ack(state: State, _: int, log_time_ms: int, subscription: str, items: Sequence[LeaseItem], /) -> Settled:
    shared = state.shared.get(subscription)
    if shared is None:
        return _all_lost(items)
    settled = shared.ack(log_time_ms, items)
    return without_trimmed(state, subscription, settled) if settled.lost else settled


@command(190, settles=True)
def ack_delivered(
    state: State, _: int, log_time_ms: int, subscription: str, items: Sequence[LeaseItem], /
) -> Settled:
    """Acknowledge records that have been delivered, even if their leases have ended or another consumer has them.

    Records that are being moved to another queue, or that a transaction has locked, are left alone.
    """
    shared = state.shared.get(subscription)
    if shared is None:
        return _all_lost(items)
    window = shared.window
    acked = 0
    for _, first, last in items:
        for low, high, record in window.runs(first, last):
            # FREE covers the requeued and the delayed records.
            if record.deliveries > 0 and (record.kind == LEASED or record.kind in FREE):
                shared.note_ack(log_time_ms, low, high, record)
                window.leave(low, high, record)  # removes them from the indexes of their state
                window.finish(low, high)  # removes them from the window
                acked += high - low + 1
    return Settled(acked, [])


@command(61, settles=True)
def ack_soft(state: State, _: int, log_time_ms: int, subscription: str, items: Sequence[LeaseItem], /) -> Settled:
    """Acknowledge records that were delivered under soft leases."""
    return state.shared[subscription].ack_soft(log_time_ms, items)


@command(3, settles=True)
def return_(
    state: State, _: int, log_time_ms: int, subscription: str, items: Sequence[LeaseItem], delay_ms: int, /
) -> Settled:
    """Requeue leased records."""
    shared = state.shared.get(subscription)
    return shared.return_(log_time_ms, items, delay_ms) if shared else _all_lost(items)


@command(320, settles=True)
def nack(state: State, _: int, log_time_ms: int, subscription: str, items: Sequence[LeaseItem], /) -> Settled:
    """Requeue leased records that have not failed, as AMQP's basic.nack does from RabbitMQ 4.3 on."""
    shared = state.shared.get(subscription)
    return shared.return_(log_time_ms, items, has_failed=False) if shared else _all_lost(items)


@command(68, arguments={"delay_ms": LEVEL_11}, settles=True)
def release(
    state: State, _: int, log_time_ms: int, subscription: str, items: Sequence[LeaseItem], delay_ms: int = 0, /
) -> Settled:
    """Requeue leased records after `delay_ms`, without counting the delivery."""
    shared = state.shared.get(subscription)
    return shared.return_(log_time_ms, items, delay_ms, count_delivery=False) if shared else _all_lost(items)


@command(4, settles=True)
def extend(
    state: State, _: int, log_time_ms: int, subscription: str, items: Sequence[LeaseItem], lease_ms: int, /
) -> Settled | Renewed:
    shared = state.shared.get(subscription)
    return shared.extend(log_time_ms, items, lease_ms) if shared else _all_lost(items)


@command(390, since=LEVEL_11, settles=True)
def adopt(
    state: State, _: int, log_time_ms: int, subscription: str, items: Sequence[LeaseItem], consumer: str, /
) -> Settled:
    """Give a consumer the leases that it kept when it left its previous connection."""
    shared = state.shared.get(subscription)
    return shared.adopt(items, consumer) if shared else _all_lost(items)


@command(391, since=LEVEL_11, settles=True)
def mark_alone(
    state: State, _: int, log_time_ms: int, subscription: str, items: Sequence[LeaseItem], is_alone: bool, /
) -> Settled:
    """Record whether the holder is processing only these records. The mark ends with their lease."""
    shared = state.shared.get(subscription)
    return shared.mark_alone(items, is_alone) if shared else _all_lost(items)


@command(271, settles=True)
def set_visibility(
    state: State, _: int, log_time_ms: int, subscription: str, items: Sequence[LeaseItem], hidden_ms: int, /
) -> Settled:
    """Change an SQS visibility timeout: like `extend`, or `return_` for 0, even if the leases have ended."""
    shared = state.shared.get(subscription)
    return visibility.set_visibility(shared, log_time_ms, items, hidden_ms) if shared else _all_lost(items)


@command(14, settles=True)
def reject(
    state: State, _: int, log_time_ms: int, subscription: str, items: Sequence[LeaseItem], error: str = "", /
) -> Settled:
    """Dead-letter or discard records that their consumer rejected."""
    shared = state.shared.get(subscription)
    if shared is None:
        return _all_lost(items)
    settled = shared.reject(log_time_ms, items)
    state.collect_dead_letters(subscription, log_time_ms, error)
    return settled


@command(90)
def drop_undecodable(
    state: State, _: int, log_time_ms: int, subscription: str, items: Sequence[LeaseItem], /
) -> None:
    """Like `ack`, but count the records as discarded."""
    shared = state.shared.get(subscription)
    if shared is not None:
        settled = shared.ack(log_time_ms, items)
        shared.dropped_now[UNDECODABLE] += settled.records


def without_trimmed(state: State, subscription: str, settled: Settled) -> Settled:
    """Remove from `settled.lost` the records that retention has deleted, since those will not be redelivered."""
    is_topic = subscription != ""  # a queue's subscription has no name
    if not is_topic or state.start_offset == 0:
        return settled
    return settled._replace(lost=subtract(settled.lost, [(0, state.start_offset - 1)]))


def _all_lost(items: Sequence[LeaseItem]) -> Settled:
    return Settled(0, [(first, last) for _, first, last in items])
