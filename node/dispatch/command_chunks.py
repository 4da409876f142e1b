"""Commands in portions: applying one log entry must not hold up everybody else on the node.

    commands of a turn ──in_entries──> [[command, ...], ...]           one log entry each
    [ACK of 2,000 ranges] ───────────> [ACK of 100] [ACK of 100] ...   one answer, when all are applied

What a command costs follows from the ranges that it names: how many runs of its own each has in the replicated
state, and how often its messages ask for something else. A command without ranges counts as one.

Commands that may have much to do: they do a bounded part of it at a time, until nothing is left.

    DUE_STEP, 100 runs ──applied──> there is more ──> two of them ──> more ──> four ... ──> that was all ──> answer

While a log entry is applied, nobody else on the node is served. So each step is an entry of its own, which takes
less than 5 ms, and others have their turns in between. What a step has done stays done: if the leader dies before
the next one, another one begins anew with what is left, since whoever asked asks again (node/routing/consumer_cleanup.py,
node/coordinator/transaction_coordinator.py), or since it finds by itself what is due and who is gone.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from cluster.model.features import DEPTH_FEATURE
from node.delivery.subscription import Settled
from node.records.entries import Command
from node.structures.ranges import Range, tidy
from plait.wire.errors import PlaitError

ENTRY_RANGES_MAX = 100
"""What the ranges that the commands of one log entry name may cost together, so that it is applied in less than
5 ms; more go into further entries."""

SETTLING = frozenset(
    {Command.ACK, Command.ACK_SOFT, Command.RETURN, Command.RELEASE, Command.EXTEND, Command.REJECT}
)
"""Commands whose third item is what they settle; in portions they do the same."""

STEPS = frozenset(
    {Command.DUE_STEP, Command.CONSUMER_GONE_STEP, Command.NODE_RESTARTED_STEP, Command.END_TRANSACTION}
)
"""Commands whose last item is how many runs they go through at the most (node/dispatch/command_chunks.py)."""

WHOLE = frozenset(
    {Command.CLAIM, Command.PURGE, Command.REDRIVE_STEP, Command.SIFT, Command.TRIM, Command.TRIM_LETTERS}
)
"""Commands that do as much at a time as an entry may: each has one of its own."""

FIRST_RUNS = 10
"""Runs that the first step of a command goes through. Mostly that is all, and others fit into the same entry."""
STEPS_TOGETHER = 16
"""Steps of one command that are proposed together, at the most, when there is much to do."""

IN_STEPS = {
    Command.DUE: Command.DUE_STEP,
    Command.CONSUMER_GONE: Command.CONSUMER_GONE_STEP,
    Command.NODE_RESTARTED: Command.NODE_RESTARTED_STEP,
    Command.END_TRANSACTION: Command.END_TRANSACTION,
}
"""What does the same in steps, once all nodes know it."""

Waiter = Callable[[Any], None]
"""Called with what a proposed part came to, or with a PlaitError."""
Waiting = tuple[list[Any], Waiter]
"""A command, and who waits for what it comes to."""
Costs = Callable[[str, int, int], int]
"""What it costs to change all records of a subscription from one offset to another."""
Cut = Callable[[str, Sequence[int], int], Iterable[Sequence[int]]]
"""What is settled of a subscription, in pieces that cost about so much each."""


def together(commands: int, waiter: Waiter) -> Waiter:
    """Who waits for each of so many commands that settle something; `waiter` is told once, of all of them."""
    return _Together(commands, waiter).told


def in_entries(
    commands: Iterable[Waiting], costs: Costs, cut: Cut = lambda subscription, item, most: (item,)
) -> Iterator[list[Waiting]]:
    """The commands in order, as many together as one entry may hold; what settles more than that in portions."""
    part: list[Waiting] = []
    left = ENTRY_RANGES_MAX
    for command, waiter in commands:
        for cost, portion in _in_portions(command, waiter, costs, cut):
            if cost > left and part:
                yield part
                part, left = [], ENTRY_RANGES_MAX
            part.append(portion)
            left -= cost
    if part:
        yield part


def _in_portions(command: list[Any], waiter: Waiter, costs: Costs, cut: Cut) -> Iterable[tuple[int, Waiting]]:
    """What it costs, and the command; or several that do the same, of which `waiter` is told once."""
    if command[0] not in SETTLING:
        return ((_cost_of(command, costs), (command, waiter)),)
    kind, subscription, items, *more = command
    if any(costs(subscription, first, last) > ENTRY_RANGES_MAX for _, first, last in items):
        items = [each for item in _apart(items) for each in cut(subscription, item, ENTRY_RANGES_MAX)]
        command = [kind, subscription, items, *more]
    portions: list[tuple[int, list[Any]]] = [(0, [])]
    for item in items:
        cost, (so_far, portion) = costs(subscription, item[1], item[2]), portions[-1]
        if portion and so_far + cost > ENTRY_RANGES_MAX:
            portions.append((cost, [item]))
        else:
            portion.append(item)
            portions[-1] = so_far + cost, portion
    if len(portions) == 1:
        return ((max(1, portions[0][0]), (command, waiter)),)
    told = together(len(portions), waiter)
    return [(cost, ([kind, subscription, portion, *more], told)) for cost, portion in portions]


def _apart(items: Iterable[Sequence[int]]) -> Iterator[list[int]]:
    """Each record of each lease once, however often a client names it."""
    leases: dict[int, list[Range]] = {}
    for lease_id, first, last in items:
        leases.setdefault(lease_id, []).append((first, last))
    for lease_id, ranges in leases.items():
        yield from ([lease_id, *each] for each in tidy(ranges))


def _cost_of(command: list[Any], costs: Costs) -> int:
    match command:
        case [Command.LEASE | Command.MAKE_DURABLE, subscription, _, _, ranges, *_]:
            return max(1, sum(costs(subscription, first, last) for first, last in ranges))
        case [Command.TAKE_IN_TRANSACTION, _, _, subscription, items]:
            # in portions it would not be all or nothing
            return max(1, sum(costs(subscription, first, last) for _, first, last in items))
        case [Command.DROP | Command.DEAD_LETTER, _, records, *_]:
            return max(1, min(int(records), ENTRY_RANGES_MAX))  # each may be a piece of its own
    if command[0] in WHOLE:
        return ENTRY_RANGES_MAX
    return int(command[-1]) if command[0] in STEPS else 1


class _Together:
    """What the portions of one command came to."""

    __slots__ = ("_error", "_left", "_lost", "_records", "_waiter")

    def __init__(self, portions: int, waiter: Waiter) -> None:
        self._left = portions
        self._waiter = waiter
        self._records = 0
        self._lost: list[Range] = []
        self._error: PlaitError | None = None

    def told(self, result: Settled | PlaitError) -> None:
        """Of one portion. An error of any is that of the whole: nobody knows, then, how much was done."""
        if isinstance(result, PlaitError):
            self._error = result
        else:
            self._records += result.records
            self._lost += result.lost
        self._left -= 1
        if not self._left:
            self._waiter(self._error or Settled(self._records, tidy(self._lost)))


def have(commands: list[Waiting], command: list[Any], waiter: Waiter, features: int) -> None:
    """Have a command applied, in steps if it may take long; `waiter` is told once, when all is done.

    `commands`: what is to be proposed next; further steps are put there, too. `features`: what all nodes know.
    """
    step = IN_STEPS.get(command[0])
    if step is None or features < DEPTH_FEATURE:
        commands.append((command, waiter))
    else:
        _go_on(commands, [step, *command[1:]], waiter, FIRST_RUNS, 1)


def have_all(commands: list[Waiting], some: Sequence[list[Any]], waiter: Waiter, features: int) -> None:
    """The same with several; `waiter` is told once, when all are done. An error of any is that of the whole."""
    left = len(some)
    error: PlaitError | None = None

    def told(result: Any) -> None:
        nonlocal left, error
        left -= 1
        if isinstance(result, PlaitError):
            error = result
        if not left:
            waiter(error)

    for command in some:
        have(commands, command, told, features)
    if not some:
        waiter(None)


def _go_on(commands: list[Waiting], step: list[Any], waiter: Waiter, runs: int, together: int) -> None:
    def told(is_more: bool | PlaitError) -> None:
        if isinstance(is_more, PlaitError):
            waiter(is_more)
        elif is_more:
            _go_on(commands, step, waiter, ENTRY_RANGES_MAX, 1 if runs == FIRST_RUNS else 2 * together)
        else:
            waiter(None)

    together = min(together, STEPS_TOGETHER)
    commands.extend(([*step, runs], ignore_result) for _ in range(together - 1))
    commands.append(([*step, runs], told))  # it is applied after the others


def ignore_result(_: Any) -> None:
    """Whoever waits is told of the last one."""
