"""Commands in portions: applying one log entry must not hold up everybody else on the node.

    commands of a turn ──in_entries──> [[command, ...], ...]           one log entry each
    [ACK of 2,000 ranges] ───────────> [ACK of 100] [ACK of 100] ...   one answer, when all are applied

What a command costs follows from the ranges that it names: how many runs of its own each has in the replicated
state, and how often its messages ask for something else. A command without ranges counts as one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from node.entries import Command
from node.ranges import Range, tidy
from node.shared import Settled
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
"""Commands whose last item is how many runs they go through at the most (node/steps.py)."""

WHOLE = frozenset(
    {Command.CLAIM, Command.PURGE, Command.REDRIVE_STEP, Command.SIFT, Command.TRIM, Command.TRIM_LETTERS}
)
"""Commands that do as much at a time as an entry may: each has one of its own."""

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
