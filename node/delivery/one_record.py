"""Cancels or hastens one record of a queue, on a client's request.

Rule: a cancelled record is never delivered again. Its holder keeps the lease, and may still acknowledge it.
"""

from __future__ import annotations

from node.delivery.record_state import (
    DEAD_LETTER_PENDING,
    DELAYED,
    FREE,
    LEASED,
    READY,
    UNDELIVERED,
    moving_state,
)
from node.delivery.subscription import SharedSubscription


def cancel(shared: SharedSubscription, offset: int) -> bool:
    """Return whether the record was discarded at once. `offset` must be below the partition's next offset."""
    window = shared.window
    if offset >= window.end:
        window.extend_over(offset, offset)
        shared.discard_cancelled(offset, offset, UNDELIVERED)
        return True
    state = window.states.get(offset)
    if state is None:
        return False
    if state.kind in FREE:
        window.withdraw(offset, offset, state)
        shared.discard_cancelled(offset, offset, state)
        return True
    if state.kind == LEASED or state.is_acked_in_transaction:
        shared.mark_cancelling(offset, offset)
        if shared.on_timeout is not None:  # the holder then renews its leases, and learns which is cancelled
            shared.on_timeout(state.consumer)
    return False


def discard_cancelling(shared: SharedSubscription) -> None:
    """Finish the cancels of leased records, after a restore or a recovery has ended all leases."""
    for first, last in list(shared.cancelling or ()):
        for offset in range(first, last + 1):
            cancel(shared, offset)


def hasten(shared: SharedSubscription, offset: int) -> None:
    window = shared.window
    state = window.states.get(offset)
    if state is not None and state.kind == DELAYED:
        window.withdraw(offset, offset, state)
        if window.attributes:
            window.attributes.schedule.remove(offset, offset)
        window.enter(offset, offset, state.with_kind(READY))
        window.lower_end()
    elif state is not None and state.kind == DEAD_LETTER_PENDING:  # a redrive may put it back, with its delay
        window.leave(offset, offset, state)
        window.enter(offset, offset, moving_state(state))
