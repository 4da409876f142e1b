"""Command handlers for a queue's dead-letter outbox.

The outbox lists the dead letters that have yet to reach their target. Its "head" is the batch to be sent next.
If the target changes while the head may be in flight, the old queue becomes the "former" target until it has
stored or refused that batch.

Rule: a dead letter is discarded only if it has nowhere to go: no target is set, no existing queue matches its
route, or it is in a dead-letter cycle. Each discard is counted in `dropped_now`.

Each handler takes (state, lease id, log time, *arguments); see declaration.py.
"""

from __future__ import annotations

from typing import Any

from cluster.model.level_rules import PLAIN, Record
from node.delivery.discard_counts import DEAD_LETTER_CYCLE, DEAD_LETTER_UNROUTABLE, DEAD_LETTER_UNSET
from node.delivery.history import DISCARDED
from node.delivery.record_state import DELIVERIES
from node.state.commands.declaration import ENTRY_RANGES_MAX, command
from node.state.commands.interface import State
from node.state.dead_letter_outbox import VIA_EXCHANGE
from node.state.routed_dead_letters import OutboxEntry, Route, RoutedRange
from node.state.subscriptions import QUEUE_SUBSCRIPTION

DISCARD_RUNS_MAX = 100
"""Maximum offset ranges of pending dead letters discarded per command once the dead-letter queue is unset."""


@command(30)
def set_target(
    state: State, _: int, log_time_ms: int, queue: str, version: int = 0, requeue: bool = False, /
) -> None:
    """Set the dead-letter queue. With an empty name, each call discards a chunk of the pending dead letters.

    With `requeue`, those that reached `max_deliveries` become deliverable again instead. `version` is
    the catalogue version from which the leader took this target and the queue's delivery rules.
    """
    state.outbox.set_target(queue, version)
    shared = state.shared.get(QUEUE_SUBSCRIPTION)
    budget = DISCARD_RUNS_MAX
    if shared is None or state.outbox.target.queue:  # there are no messages, or they still have a target
        return
    while state.outbox.has_head and budget > 0:
        is_requeued = requeue and state.outbox.head().reason == DELIVERIES
        offset_range = state.outbox.pop()
        budget -= shared.cost(*offset_range)
        if is_requeued:
            shared.requeue_dead_letters(*offset_range)
            if state.jobs is not None:
                state.jobs.revive(*offset_range)
        else:
            shared.dropped_now[DEAD_LETTER_UNSET] += shared.finish_dead_letters(*offset_range)


@command(310)
def pin_target(state: State, _: int, log_time_ms: int, subscription: str, queue: str, /) -> None:
    """Record that the leader is about to send the head to `queue`, so that a later change of target knows of it.

    The leader proposes this before its first batch for a queue, and after a former target has refused the head.
    """
    if subscription == QUEUE_SUBSCRIPTION:
        state.outbox.pin(queue)
    elif subscription in state.topic_subscriptions:
        state.topic_subscriptions[subscription].outbox.pin(queue)


@command(312)
def fence_outbox(state: State, _: int, log_time_ms: int, producer_id: int, epoch: int, sequence: int, /) -> None:
    """Make this queue refuse a batch of dead letters that may still be in flight to it.

    Unlike the other commands, this one runs in the former target. The outbox sends as the idempotent producer
    `producer_id`, and the batch begins at `sequence`. Does nothing if the batch is already stored here.

    If this queue's leader had already proposed the batch, it is stored after all, and the sender's retry finds it.
    """
    known = state.producers.get(producer_id)
    if known is not None:
        if known.epoch > epoch:  # already fenced
            return
        newest_batch_start, _, _ = known.batches[-1]
        if known.epoch == epoch and newest_batch_start == sequence:  # the batch is stored
            return
    # Fence the producer by recording a batch of the next epoch. The batch is empty, so that the new epoch's first
    # real batch can still have sequence number 0.
    state.producers.record(
        producer_id,
        epoch + 1,
        first_sequence=0,
        count=0,
        base_offset=state.next_offset - 1,
        log_time_ms=log_time_ms,
        keeps_retrying=True,
        keeps_idle=True,
    )


@command(12)
def dead_lettered(state: State, _: int, log_time_ms: int, subscription: str, first: int, last: int, /) -> None:
    """Confirm that the head of the outbox reached the dead-letter queue."""
    target = state.outbox.former or state.outbox.target
    queue = target.queue.removeprefix(VIA_EXCHANGE)  # for message tracing; an exchange gives an empty name
    if state.outbox.complete(first, last):
        state.shared[subscription].finish_dead_letters(first, last, queue=queue)


@command(70)
def drop_cycle(state: State, _: int, log_time_ms: int, subscription: str, first: int, last: int, /) -> None:
    """Discard dead letters that would loop between queues forever, if they are the next to be sent."""
    history_event = 0
    if state.outbox.has_head:  # `complete` removes the head, so read it first
        history_event = _discard_event(state.outbox.head())
    if state.outbox.complete(first, last, sent=False):
        shared = state.shared[subscription]
        shared.dropped_now[DEAD_LETTER_CYCLE] += shared.finish_dead_letters(first, last, history_event)


@command(130, arguments={"settings": Record(Route), "choices": PLAIN}, cost=ENTRY_RANGES_MAX)
def route(
    state: State, _: int, log_time_ms: int, settings: list[Any], choices: list[list[Any]], deleted: list[int], /
) -> None:
    """Record where an exchange routes the head of the outbox, and discard the records that go nowhere.

    `settings` is a `Route`, and each choice is [first, last, target Raft groups, is a cycle]. `deleted` lists the
    targets that no longer exist, whose sequence numbers can be forgotten.
    """
    outbox = state.outbox
    ranges = []
    # Route nothing if the target is no longer an exchange, or the head must first go to a former target.
    if outbox.target.queue != VIA_EXCHANGE or outbox.former:
        return
    for first, last, targets, is_cycle in choices:
        entry = outbox.take(first, last)
        if entry is None:  # the outbox no longer starts with these records
            break
        if targets:
            ranges.append(RoutedRange(entry, set(targets)))
        else:
            _discard(state, entry, DEAD_LETTER_CYCLE if is_cycle else DEAD_LETTER_UNROUTABLE)
    if ranges:
        outbox.routed.add(Route(*settings), ranges)
    for target in deleted:
        outbox.routed.sequences.pop(target, None)


@command(131)
def routed(
    state: State, _: int, log_time_ms: int, target: int, number: int, queue: str, part: list[int] | None = None, /
) -> int:
    """Confirm routed batch `number` for one target. Return how many records have now reached all their targets.

    An empty `queue` says that the target was deleted. `part` is [sequence number, record count], and
    confirms only that many records from the start of the batch.
    """
    moved = 0
    for finished in state.outbox.routed.complete(target, number, stored=bool(queue), part=part):
        entry = finished.entry
        if finished.stored:
            state.outbox.records -= entry.records
            moved += state.shared[QUEUE_SUBSCRIPTION].finish_dead_letters(entry.first, entry.last, queue=queue)
        else:
            _discard(state, entry, DEAD_LETTER_UNROUTABLE)
    return moved


def _discard(state: State, entry: OutboxEntry, counted_as: str) -> None:
    shared = state.shared[QUEUE_SUBSCRIPTION]
    state.outbox.records -= entry.records
    shared.dropped_now[counted_as] += shared.finish_dead_letters(entry.first, entry.last, _discard_event(entry))


def _discard_event(entry: OutboxEntry) -> int:
    """Return the event code for the records' trace: DISCARDED plus the reason why they became dead letters."""
    return DISCARDED + entry.reason
