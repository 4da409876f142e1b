"""Command handlers for a queue's dead-letter outbox."""

from __future__ import annotations

from node.delivery.discard_counts import DEAD_LETTER_CYCLE, DEAD_LETTER_UNSET
from node.delivery.history import GONE
from node.state.handlers.interface import State
from node.state.subscriptions import QUEUE_SUBSCRIPTION

LOST_LETTERS = 100
"""Runs of dead letters that are gone at a time, where there is no queue for them any more."""


def direct(state: State, _: int, stamp: int, queue: str, version: int = 0) -> None:
    """Some of the dead letters that go nowhere are gone; while there are others, the leader says so again."""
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
    """Nothing, if the outbox does not begin with them."""
    why = GONE + state.outbox.head().why if state.outbox else 0
    if state.outbox.done(first, last, sent=False):
        shared = state.shared[subscription]
        shared.dropped_now[DEAD_LETTER_CYCLE] += shared.given_up(first, last, why)
