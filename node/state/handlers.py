"""What clients and operators do with the messages of a queue beside consuming them: each command's effect.

    PURGE          all that nobody holds is gone
    CLAIM          a consumer has what others have held for long
    MAKE_DURABLE   a lease that only the leader knew is everybody's
    ACK_SOFT       what somebody had by such a lease is done
    DROP           a full queue lets go of its oldest messages; DEAD_LETTER: to its dead-letter queue
    REDRIVE...     dead letters go back to where they came from

As pure as node/state/machine.py, which calls these by their number.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from node.delivery.discard_counts import DEAD_LETTER_CYCLE, OVERFLOW, PURGED, UNDECODABLE
from node.delivery.history import GONE
from node.delivery.record_state import Loss
from node.delivery.subscription import LeaseItem, Settled
from node.records.entries import Command
from node.state.compaction import compact, compacted
from node.state.redrive import Order
from node.structures.incremental_free import discard
from node.structures.ranges import Range
from plait.wire.errors import InUse, PlaitError

if TYPE_CHECKING:
    from node.delivery.subscription import SharedSubscription
    from node.state.machine import PartitionState

Keeps = tuple[int | None, int | None]
"""Records and bytes that a queue may have; None: any number."""


def purge(
    state: PartitionState, _: int, stamp: int, subscription: str, first: int, before: int, leased: bool
) -> tuple[int, int, bool]:
    """How many records are gone; from which offset on to go on; whether it is over."""
    shared = state.shared.get(subscription)
    if shared is None:
        return 0, before, True
    before = min(before, state.next_offset)
    gone, until = shared.purge(stamp, first, before, leased)
    shared.dropped_now[PURGED] += gone
    if shared.discarded:
        discard(shared.discarded)
    return gone, until, until >= before and not shared.discarded


def claim(
    state: PartitionState,
    lease_id: int,
    stamp: int,
    subscription: str,
    consumer: str,
    lease_ms: int,
    ranges: list[list[int]],
    idle_ms: int,
    limit: int,
    counts: bool,
) -> tuple[int, list[tuple[int, int, int]]]:
    """(lease id, what it has now), as for LEASE."""
    shared = state.shared.get(subscription)
    if shared is None:
        return lease_id, []
    return lease_id, shared.claim(stamp, lease_id, consumer, ranges, lease_ms, idle_ms, limit, counts)


def make_durable(
    state: PartitionState,
    _: int,
    stamp: int,
    subscription: str,
    consumer: str,
    lease_ms: int,
    ranges: list[list[int]],
    lease_id: int,
    leased_ms: int,
) -> None:
    """That lease holds what is not done of these."""
    state.shared[subscription].make_durable(leased_ms, lease_id, consumer, ranges, lease_ms)


def ack_soft(state: PartitionState, _: int, stamp: int, subscription: str, items: list[LeaseItem]) -> Settled:
    """As ACK, of leases that only the leader knows."""
    return state.shared[subscription].ack_soft(stamp, items)


def drop(state: PartitionState, _: int, stamp: int, subscription: str, *which: Any) -> None:
    """Command.DROP."""
    shared = state.shared[subscription]
    shared.dropped_now[OVERFLOW] += shared.drop_oldest(stamp, *_surplus(state, subscription, *which))


def drop_undecodable(state: PartitionState, _: int, stamp: int, subscription: str, items: list[LeaseItem]) -> None:
    """Command.DROP_UNDECODABLE."""
    shared = state.shared.get(subscription)
    if shared is not None:
        shared.dropped_now[UNDECODABLE] += shared.ack(stamp, items).records


def dead_letter(state: PartitionState, _: int, stamp: int, subscription: str, *which: Any) -> None:
    """Command.DEAD_LETTER."""
    state.shared[subscription].give_up_oldest(stamp, *_surplus(state, subscription, *which))


def _surplus(
    state: PartitionState, subscription: str, records: int, before: int, keeps: Keeps | None = None
) -> tuple[int, int]:
    """How many of the oldest records go, and before which offset all of them lie."""
    before = min(before, state.next_offset)
    if keeps is None:
        return records, before
    return state.shared[subscription].older(state.surplus_records(*keeps), before), before


def due_step(state: PartitionState, _: int, stamp: int, *step: Any) -> bool:
    """Command.DUE_STEP."""
    loss, runs = _loss_and_runs(step)
    for shared in _in_order(state):
        runs -= shared.due_runs(stamp, runs, loss)[1]
    return runs <= 0


def consumer_gone_step(state: PartitionState, _: int, stamp: int, consumer: str, *step: Any) -> bool:
    """Command.CONSUMER_GONE_STEP."""
    loss, runs = _loss_and_runs(step)
    state.usage.leave(stamp, consumer)
    for shared in _in_order(state):
        runs -= shared.give_up_leases(stamp, consumer, runs, loss)
    return runs <= 0


def node_restarted_step(
    state: PartitionState, _: int, stamp: int, node: int, incarnation: int, *step: Any
) -> bool:
    """Command.NODE_RESTARTED_STEP."""
    loss, runs = _loss_and_runs(step)
    for shared in _in_order(state):
        for consumer in shared.consumers():
            if is_of(consumer, node, incarnation):
                runs -= shared.give_up_leases(stamp, consumer, runs, loss)
    if runs > 0:
        for consumer in [each for each in state.usage.consumers if is_of(each, node, incarnation)]:
            state.usage.leave(stamp, consumer)
    return runs <= 0


def _loss_and_runs(step: tuple[Any, ...]) -> tuple[Loss, int]:
    """The last arguments of a step. Entries from before feature level 6 have no loss."""
    return Loss(*step[0]) if len(step) > 1 else Loss(), step[-1]


def is_of(consumer: str, node: int, incarnation: int) -> bool:
    """Whether it is a client of an earlier life of that node."""
    owner, life = (int(part) for part in consumer.split(".")[:2])
    return owner == node and life < incarnation


def _in_order(state: PartitionState) -> list[SharedSubscription]:
    """The subscriptions, as all replicas go through them, also one that was restored."""
    return [state.shared[name] for name in sorted(state.shared)]


def redrive(state: PartitionState, _: int, stamp: int, subscription: str, order: list[Any]) -> int | PlaitError:
    """How many records it takes at the most; the same order again changes nothing."""
    last, wanted = state.redrive, Order(*order)
    if last.number and last.order.token == wanted.token:
        return last.order.limit
    if not last.is_over:
        return InUse(
            f"a redrive is under way: {last.moved:,} messages have arrived, {last.waiting:,} are on their way; "
            "no other was begun: wait until it is over, or stop it"
        )
    state.redrive = last.next(wanted, state.start_offset, state.next_offset, state.backlog_records())
    return state.redrive.order.limit


def redrive_step(
    state: PartitionState,
    _: int,
    stamp: int,
    subscription: str,
    number: int,
    at: int,
    until: int,
    picks: list[tuple[str, list[Range]]],
    stayed: list[tuple[str, int]],
) -> None:
    """Nothing, if it is not at that offset (any more)."""
    redrive, shared = state.redrive, state.shared[subscription]
    if (redrive.number, redrive.at) != (number, at) or not redrive.is_looking:
        return
    redrive.at = until
    for target, ranges in picks:
        for first, last in ranges:
            redrive.took(target, shared.take_out(first, min(last, first + redrive.left - 1)), stamp)
    for why, count in stayed:
        redrive.stayed[why] = redrive.stayed.get(why, 0) + count
    redrive.rest()


def redriven(
    state: PartitionState, _: int, stamp: int, subscription: str, number: int, target: str, first: int, last: int
) -> None:
    """They are in their target."""
    if state.redrive.number == number and state.redrive.arrived(target, first, last):
        state.shared[subscription].given_up(first, last)
        state.redrive.rest()


def redrive_stop(state: PartitionState, _: int, stamp: int, subscription: str) -> bool:
    """Whether all is given back that was not sent; what may have been sent arrives."""
    back = state.redrive.stop()
    for first, last in back:
        state.shared[subscription].take_back(first, last)
    state.redrive.rest()
    return not back


def redrive_back(state: PartitionState, _: int, stamp: int, subscription: str, number: int, target: str) -> None:
    """Nothing that was on its way there is anywhere else."""
    if state.redrive.number == number:
        for first, last in state.redrive.stay(target):
            state.shared[subscription].take_back(first, last)
        state.redrive.rest()


def redrive_passed(state: PartitionState, _: int, stamp: int, subscription: str, number: int) -> None:
    """Nothing, if there is another one by now."""
    if state.redrive.number == number:
        state.redrive.passed_on = True
        state.redrive.rest()


def letters_dropped(state: PartitionState, _: int, stamp: int, subscription: str, first: int, last: int) -> None:
    """Nothing, if the outbox does not begin with them."""
    why = GONE + state.outbox.head().why if state.outbox else 0
    if state.outbox.done(first, last, sent=False):
        shared = state.shared[subscription]
        shared.dropped_now[DEAD_LETTER_CYCLE] += shared.given_up(first, last, why)


def trim_letters(state: PartitionState, _: int, stamp: int, offset: int, lost: int) -> None:
    """Dead letters of a topic that nobody takes hold up its retention no longer."""
    for subscribed in state.subscribed.values():
        subscribed.drop_dead_letters(lost)
    state.trim(offset)


def heed(state: PartitionState, _: int, stamp: int, version: int) -> None:
    """Nothing, if it comes behind a later one."""
    state.heeded_version = max(state.heeded_version, version)


ACTS: dict[int, Callable[..., Any]] = {
    Command.PURGE: purge,
    Command.CLAIM: claim,
    Command.MAKE_DURABLE: make_durable,
    Command.ACK_SOFT: ack_soft,
    Command.REDRIVE: redrive,
    Command.REDRIVE_STEP: redrive_step,
    Command.REDRIVEN: redriven,
    Command.REDRIVE_STOP: redrive_stop,
    Command.REDRIVE_BACK: redrive_back,
    Command.BEGIN_TRANSACTION: lambda state, _, stamp, *whose: state.transactions.begin(stamp, *whose),
    Command.TAKE_IN_TRANSACTION: lambda state, _, stamp, *what: state.transactions.take(*what),
    Command.END_TRANSACTION: lambda state, _, stamp, *outcome: state.transactions.end(stamp, *outcome),
    Command.DROP: drop,
    Command.DROP_UNDECODABLE: drop_undecodable,
    Command.DEAD_LETTER: dead_letter,
    Command.DUE_STEP: due_step,
    Command.CONSUMER_GONE_STEP: consumer_gone_step,
    Command.NODE_RESTARTED_STEP: node_restarted_step,
    Command.COMPACT: compact,
    Command.COMPACTED: compacted,
    Command.LETTERS_DROPPED: letters_dropped,
    Command.TRIM_LETTERS: trim_letters,
    Command.REDRIVE_PASSED: redrive_passed,
    Command.HEED: heed,
}
"""By command: (state, lease id, stamp, arguments) -> result, plain data."""
