"""Command handlers for a partition's part in a transaction.

Each handler takes (state, lease id, log time, *arguments); see declaration.py.
"""

from __future__ import annotations

from collections.abc import Sequence

from node.delivery.subscription import Settled
from node.state.commands.declaration import Costs, budget_cost, command
from node.state.commands.interface import State
from node.state.transactions import UNLIMITED_BUDGET
from plait.wire.errors import PlaitError


@command(45)
def begin(
    state: State,
    _: int,
    log_time_ms: int,
    producer_id: int,
    serial: int,
    until_ms: int,
    has_level_7: bool = False,
) -> PlaitError | None:
    """Open a transaction, unless `until_ms` has passed.

    Replay only: entries from below feature level 7 lack `has_level_7`, and get LEVEL_6_LIMITS.
    """
    return state.transactions.begin(log_time_ms, producer_id, serial, until_ms, has_level_7)


@command(330)
def begin_checked(state: State, _: int, log_time_ms: int, producer_id: int, serial: int, until_ms: int, /) -> None:
    """Open a transaction whose limits the leader has already checked. Its first batch follows in the log."""
    state.transactions.begin_checked(log_time_ms, producer_id, serial, until_ms)


def _ack_cost(costs: Costs, producer_id: int, epoch: int, subscription: str, items: list[list[int]]) -> int:
    return sum(costs(subscription, first, last) for _, first, last in items)


@command(46, cost=_ack_cost)
def ack(
    state: State,
    _: int,
    log_time_ms: int,
    producer_id: int,
    epoch: int,
    subscription: str,
    items: Sequence[Sequence[int]],
    /,
) -> Settled | PlaitError:
    """Lock leased records, to be acknowledged if the transaction commits.

    Unlike a plain ack, this command is never split across log entries, because it must be atomic.
    """
    return state.transactions.ack(producer_id, epoch, subscription, items)


@command(47, cost=budget_cost, step=47)
def end(
    state: State,
    _: int,
    log_time_ms: int,
    producer_id: int,
    serial: int,
    committed: bool,
    until_ms: int,
    budget: int = UNLIMITED_BUDGET,
    /,
) -> bool:
    """Apply a commit or abort to about `budget` record ranges, and return whether more remain.

    The leader repeats this same command (`step=47`) until none remain. The partition remembers the ended
    transaction until `until_ms`, so that a delayed request cannot reopen it.
    """
    return state.transactions.end(log_time_ms, producer_id, serial, committed, until_ms, budget)
