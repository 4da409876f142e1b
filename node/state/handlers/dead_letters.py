"""Command handlers for a queue's dead-letter outbox."""

from __future__ import annotations

from node.delivery.discard_counts import DEAD_LETTER_CYCLE, DEAD_LETTER_UNSET
from node.delivery.history import GONE
from node.state.handlers.interface import State
from node.state.subscriptions import QUEUE_SUBSCRIPTION

LOST_LETTERS = 100
"""Maximum runs of pending dead letters that one command discards after the dead-letter queue was unset."""


def direct(state: State, _: int, stamp: int, queue: str, version: int = 0) -> None:
    """Set the dead-letter queue. An empty name discards a chunk of the outbox; the leader repeats the command."""
    state.outbox.direct(queue, version)
    shared, left = state.shared.get(QUEUE_SUBSCRIPTION), LOST_LETTERS
    while shared is not None and state.outbox and not state.outbox.direction.queue and left > 0:
        gone = state.outbox.take()
        left -= shared.costs(*gone)
        shared.dropped_now[DEAD_LETTER_UNSET] += shared.given_up(*gone)


def dead_lettered(state: State, _: int, stamp: int, subscription: str, first: int, last: int) -> None:
    if state.outbox.done(first, last):
        state.shared[subscription].given_up(first, last, queue=state.outbox.direction.queue)


def letters_dropped(state: State, _: int, stamp: int, subscription: str, first: int, last: int) -> None:
    """Discard dead letters that would cycle forever. Does nothing unless they are at the head of the outbox."""
    why = GONE + state.outbox.head().why if state.outbox else 0
    if state.outbox.done(first, last, sent=False):
        shared = state.shared[subscription]
        shared.dropped_now[DEAD_LETTER_CYCLE] += shared.given_up(first, last, why)
