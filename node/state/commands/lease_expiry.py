"""Command handlers that requeue records after a deadline, a consumer disconnect or a node restart.

The `_step` variants do a bounded amount of work and return True if more may remain. `@command(6, step=65)` means
that the leader proposes the bounded command 65 in place of command 6. A variant's last arguments, `*step`, are a
`Loss` and a work budget. The `Loss` says how the leases ended, which decides whether those deliveries count.

`state.shared` has the queue, or a topic's shared subscriptions. `state.usage` tracks the attached consumers.

Each handler takes (state, lease id, log time, *arguments); see declaration.py.
"""

from __future__ import annotations

from typing import Any

from node.delivery.lease_owners import connection_of
from node.delivery.record_state import Loss
from node.delivery.subscription import SharedSubscription
from node.state.commands.argument_levels import STEP
from node.state.commands.declaration import budget_cost, command, ranges_cost
from node.state.commands.interface import Ranges, State


@command(6, step=65)
def due(state: State, _: int, log_time_ms: int) -> None:
    """Process lease timeouts, ended delays and expired TTLs."""
    for shared in state.shared.values():
        shared.due(log_time_ms)


@command(65, arguments=STEP, cost=budget_cost)
def due_step(state: State, _: int, log_time_ms: int, *step: Any) -> bool:
    loss, budget = _loss_and_budget(step)
    for shared in _in_order(state):
        _, spent = shared.due_runs(log_time_ms, budget, loss)
        budget -= spent
    return budget <= 0


@command(311, cost=ranges_cost)
def expire_early(state: State, _: int, log_time_ms: int, subscription: str, ranges: Ranges, /) -> None:
    """Expire the ready records in the ranges that are in the last millisecond of their TTL.

    AMQP's TTL of 0 is stored as 1 ms. This command ends such a TTL at once, by acting as if it were 1 ms later.
    """
    for first, last in ranges:
        state.shared[subscription].expire_early(log_time_ms + 1, first, last)


@command(5, step=66)
def consumer_gone(state: State, _: int, log_time_ms: int, consumer: str, /) -> None:
    """Requeue the consumer's records in every subscription."""
    state.usage.detach(log_time_ms, consumer)
    for shared in state.shared.values():
        shared.consumer_gone(log_time_ms, consumer)


@command(66, arguments=STEP, cost=budget_cost)
def consumer_gone_step(state: State, _: int, log_time_ms: int, consumer: str, /, *step: Any) -> bool:
    loss, budget = _loss_and_budget(step)
    state.usage.detach(log_time_ms, consumer)
    for shared in _in_order(state):
        budget -= shared.requeue_consumer(log_time_ms, consumer, budget, loss)
    return budget <= 0


@command(10, step=67)
def node_restarted(state: State, _: int, log_time_ms: int, node: int, incarnation: int, /) -> None:
    """Requeue the records that were leased through the node's earlier incarnations."""
    for shared in state.shared.values():
        for consumer in shared.window.leases.connected():
            if _is_stale(consumer, node, incarnation):
                shared.consumer_gone(log_time_ms, consumer)
    for consumer in [name for name in state.usage.consumers if _is_stale(name, node, incarnation)]:
        state.usage.detach(log_time_ms, consumer)


@command(67, arguments=STEP, cost=budget_cost)
def node_restarted_step(
    state: State, _: int, log_time_ms: int, node: int, incarnation: int, /, *step: Any
) -> bool:
    loss, budget = _loss_and_budget(step)
    for shared in _in_order(state):
        for consumer in shared.window.leases.connected():
            if _is_stale(consumer, node, incarnation):
                budget -= shared.requeue_consumer(log_time_ms, consumer, budget, loss)
    if budget > 0:  # all their records are requeued
        for consumer in [name for name in state.usage.consumers if _is_stale(name, node, incarnation)]:
            state.usage.detach(log_time_ms, consumer)
    return budget <= 0


def _loss_and_budget(step: tuple[Any, ...]) -> tuple[Loss, int]:
    """Decode a command's last arguments: how the leases ended and the work limit.

    Replay only: entries from below feature level 6 have the work limit alone.
    """
    if len(step) == 1:
        (budget,) = step
        return Loss(), budget
    loss, *_, budget = step  # the budget is always last
    return Loss(*loss), budget


def _is_stale(consumer: str, node: int, incarnation: int) -> bool:
    """Return whether the consumer connected through `node` before that node restarted as `incarnation`."""
    connection = connection_of(consumer)
    if not connection:  # the lease belongs to no connection, so a restart does not end it
        return False
    own_node, own_incarnation, *_ = connection
    return own_node == node and own_incarnation < incarnation


def _in_order(state: State) -> list[SharedSubscription]:
    """Return the subscriptions sorted by name, so that all replicas process them in the same order."""
    return [state.shared[name] for name in sorted(state.shared)]
