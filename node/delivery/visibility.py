"""SQS's rules for receipt handles and the dead-letter queue, which apply to leases of an SQS owner.

A handle outlives its lease. So that it can still delete a message whose last allowed lease has timed out, such a
message is dead-lettered only when an SQS client would receive it again.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from node.delivery.lease_owners import counts_every_timeout, sqs_owner
from node.delivery.record_state import DELIVERIES, LEASED, READY
from node.delivery.subscription import LeaseItem, Settled, SharedSubscription
from node.structures.ranges import Range, normalize, subtract


def set_visibility(
    shared: SharedSubscription, log_time_ms: int, items: Iterable[LeaseItem], hidden_ms: int
) -> Settled:
    """Hide delivered records for `hidden_ms` from now, or requeue them for 0, whatever became of their leases.

    Records that a client of another protocol holds are lost.
    """
    window, count = shared.window, 0
    lost: list[Range] = []
    for lease_id, first, last in items:
        changed: list[Range] = []
        for low, high, state in window.runs(first, last):
            if state.kind == LEASED and counts_every_timeout(state.consumer):
                held = [(state.lease_id, low, high)]
                if hidden_ms:
                    shared.extend(log_time_ms, held, hidden_ms)
                else:
                    shared.return_(log_time_ms, held)
            elif state.kind != READY or not state.deliveries:
                continue
            elif hidden_ms:
                lease = window.leases.by_id.get(lease_id)
                owner = sqs_owner(f"late.{lease_id}") if lease is None else lease.consumer
                window.leave(low, high, state)
                window.enter(
                    low, high, state.with_kind(LEASED, log_time_ms + hidden_ms, lease_id, owner, log_time_ms)
                )
                window.leases.add_late(lease_id, owner, [(low, high)], high - low + 1)
            changed.append((low, high))
            count += high - low + 1
        lost += subtract([(first, last)], normalize(changed))
    return Settled(count, normalize(lost))


def dead_letter_exhausted(shared: SharedSubscription, ranges: Sequence[Sequence[int]]) -> None:
    """Dead-letter the records in `ranges` that are about to be leased, but have reached `max_deliveries`."""
    window, limit = shared.window, shared.rules.max_deliveries
    if not (limit and window.counts[READY]):
        return
    for first, last in ranges:
        for low, high, state in window.runs(first, last):
            if state.kind == READY and state.deliveries - state.excused >= limit:
                window.leave(low, high, state)
                shared.dead_letter_or_discard(low, high, state, DELIVERIES)
