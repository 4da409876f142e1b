"""Command handlers for a queue's dead-letter outbox."""

from __future__ import annotations

from node.delivery.discard_counts import DEAD_LETTER_CYCLE, DEAD_LETTER_UNSET
from node.delivery.history import DISCARDED
from node.state.handlers.interface import State
from node.state.subscriptions import QUEUE_SUBSCRIPTION

DISCARD_RUNS_MAX = 100
"""Maximum offset ranges of pending dead letters discarded per command once the dead-letter queue is unset."""


def set_target(state: State, _: int, log_time_ms: int, queue: str, version: int = 0) -> None:
    """Set the dead-letter queue. With an empty name, each call discards a chunk of the pending dead letters."""
    state.outbox.set_target(queue, version)
    shared, budget = state.shared.get(QUEUE_SUBSCRIPTION), DISCARD_RUNS_MAX
    while shared is not None and state.outbox and not state.outbox.target.queue and budget > 0:
        dropped = state.outbox.pop()
        budget -= shared.cost(*dropped)
        shared.dropped_now[DEAD_LETTER_UNSET] += shared.finish_dead_letters(*dropped)


def dead_lettered(state: State, _: int, log_time_ms: int, subscription: str, first: int, last: int) -> None:
    if state.outbox.complete(first, last):
        state.shared[subscription].finish_dead_letters(first, last, queue=state.outbox.target.queue)


def drop_cycle(state: State, _: int, log_time_ms: int, subscription: str, first: int, last: int) -> None:
    """Discard dead letters that would loop between queues forever, if they are the next to be sent."""
    reason = DISCARDED + state.outbox.head().reason if state.outbox else 0
    if state.outbox.complete(first, last, sent=False):
        shared = state.shared[subscription]
        shared.dropped_now[DEAD_LETTER_CYCLE] += shared.finish_dead_letters(first, last, reason)
