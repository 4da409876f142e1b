"""Splits large commands so that applying one log entry blocks the event loop for less than about 5 ms.

A command's cost is the number of stored offset ranges that it updates. An acknowledgement or other settle command
that costs too much is split into several commands.

A command whose cost is unknown, such as expiring leases, is repeated in bounded steps until no work is left. If
the leader fails midway, the next leader finds the remaining work itself, or the requester retries.

A command is the list [number, *arguments]. A settle command names its records as "items": (lease id, first offset,
last offset). `costs(subscription, first, last)` is an item's cost, and ENTRY_RANGES_MAX the budget of one entry.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from node.delivery.subscription import Renewed, Settled
from node.state.commands.declaration import ENTRY_RANGES_MAX, Costs
from node.state.commands.table import declaration_of
from node.structures.ranges import Range, normalize
from plait.wire.errors import PlaitError

FIRST_STEP_RUNS = 10
"""Offset ranges that a multi-step command processes in its first step; small, so that it can share a log entry."""
STEPS_PER_ROUND_MAX = 16
"""Maximum steps of a multi-step command that the leader proposes before it waits for their results."""

Waiter = Callable[[Any], None]
"""A callback that receives the result of a proposed batch or command, or a PlaitError."""
QueuedCommand = tuple[list[Any], Waiter]
"""A command and the callback for its result."""
Cut = Callable[[str, Sequence[int], int], Iterable[Sequence[int]]]
"""`cut(subscription, item, budget)` splits an item into smaller items that each cost about `budget` or less."""


def combine_results(commands: int, waiter: Waiter) -> Waiter:
    """Return a callback that collects `commands` results, then calls `waiter` with their total or an error."""
    return _CombinedResult(commands, waiter).on_result


def pack_entries(
    commands: Iterable[QueuedCommand], costs: Costs, cut: Cut = lambda subscription, item, budget: (item,)
) -> Iterator[list[QueuedCommand]]:
    """Group commands, in order, into log entries that are each quick to apply, splitting large ones.

    The default `cut` leaves each item whole.
    """
    entry: list[QueuedCommand] = []
    budget_left = ENTRY_RANGES_MAX
    for command, waiter in commands:
        for cost, chunk in _split_command(command, waiter, costs, cut):
            if cost > budget_left and entry:
                yield entry
                entry = []
                budget_left = ENTRY_RANGES_MAX
            entry.append(chunk)
            budget_left -= cost
    if entry:
        yield entry


def _split_command(
    command: list[Any], waiter: Waiter, costs: Costs, cut: Cut
) -> Iterable[tuple[int, QueuedCommand]]:
    """Split a command into (cost, part) pairs sized for one log entry. `waiter` gets one combined result."""
    declared = declaration_of(command)
    if not declared.settles:
        if isinstance(declared.cost, int):
            cost = declared.cost
        else:  # a function of the command's arguments
            cost = max(1, declared.cost(costs, *command[1:]))
        return ((cost, (command, waiter)),)
    number, subscription, items, *other_arguments = command
    if len(items) == 1:  # the usual case
        _, first, last = items[0]
        cost = costs(subscription, first, last)
        if cost <= ENTRY_RANGES_MAX:
            return ((max(1, cost), (command, waiter)),)
    # First cut up any item that is too costly by itself. Then pack the items into chunks.
    if any(costs(subscription, first, last) > ENTRY_RANGES_MAX for _, first, last in items):
        items = [piece for item in _merge_items(items) for piece in cut(subscription, item, ENTRY_RANGES_MAX)]
        command = [number, subscription, items, *other_arguments]

    chunks: list[tuple[int, list[Any]]] = []  # (cost, items)
    chunk: list[Any] = []
    chunk_cost = 0
    for item in items:
        _, first, last = item
        cost = costs(subscription, first, last)
        if chunk and chunk_cost + cost > ENTRY_RANGES_MAX:
            chunks.append((chunk_cost, chunk))
            chunk = []
            chunk_cost = 0
        chunk.append(item)
        chunk_cost += cost
    if not chunks:  # all items fit into one entry
        return ((max(1, chunk_cost), (command, waiter)),)
    chunks.append((chunk_cost, chunk))
    on_result = combine_results(len(chunks), waiter)
    return [(cost, ([number, subscription, part, *other_arguments], on_result)) for cost, part in chunks]


def _merge_items(items: Iterable[Sequence[int]]) -> Iterator[list[int]]:
    """Merge the overlapping ranges of each lease, since a client may name a record more than once."""
    leases: dict[int, list[Range]] = {}
    for lease_id, first, last in items:
        leases.setdefault(lease_id, []).append((first, last))
    for lease_id, ranges in leases.items():
        for first, last in normalize(ranges):
            yield [lease_id, first, last]


class _CombinedResult:
    """Merges the results of a command that was split into several parts."""

    __slots__ = ("_cancelled", "_error", "_left", "_lost", "_records", "_waiter")

    def __init__(self, chunks: int, waiter: Waiter) -> None:
        self._left = chunks
        self._waiter = waiter
        self._records = 0
        self._lost: list[Range] = []
        self._cancelled: list[Range] = []
        self._error: PlaitError | None = None

    def on_result(self, result: Settled | Renewed | PlaitError) -> None:
        """Add one chunk's result. One failed chunk fails the command, which may be partly applied."""
        if isinstance(result, PlaitError):
            self._error = result
        else:
            self._records += result.records
            self._lost += result.lost
        if isinstance(result, Renewed):
            self._cancelled += result.cancelled
        self._left -= 1
        if not self._left:
            settled = Settled(self._records, normalize(self._lost))
            self._waiter(self._error or (Renewed(*settled, self._cancelled) if self._cancelled else settled))


def enqueue(commands: list[QueuedCommand], command: list[Any], waiter: Waiter) -> None:
    """Append a command to `commands`. One with unbounded work runs in bounded steps.

    Later steps are appended to the same list. `waiter` is called once, after the last step.
    """
    step = declaration_of(command).step  # the number of the command that does one step of this one
    if step is None:
        commands.append((command, waiter))
    else:
        _enqueue_steps(commands, [step, *command[1:]], waiter, runs=FIRST_STEP_RUNS, step_count=1)


def enqueue_all(commands: list[QueuedCommand], new_commands: Sequence[list[Any]], waiter: Waiter) -> None:
    """Enqueue several commands. `waiter` is called after the last one, with None or a PlaitError."""
    left = len(new_commands)
    error: PlaitError | None = None

    def on_result(result: Any) -> None:
        nonlocal left, error
        left -= 1
        if isinstance(result, PlaitError):
            error = result
        if not left:
            waiter(error)

    for command in new_commands:
        enqueue(commands, command, on_result)
    if not new_commands:
        waiter(None)


def _enqueue_steps(
    commands: list[QueuedCommand], step: list[Any], waiter: Waiter, runs: int, step_count: int
) -> None:
    """Enqueue a round of `step_count` steps, each of which processes up to `runs` offset ranges.

    `step` is the step command without its last argument, which is `runs`.

    While work remains, the small first step is followed by rounds of 1, 2, 4, ... full steps.
    """

    def on_result(has_more: bool | PlaitError) -> None:
        if isinstance(has_more, PlaitError):
            waiter(has_more)
        elif has_more:
            was_first_step = runs == FIRST_STEP_RUNS
            next_count = 1 if was_first_step else 2 * step_count
            _enqueue_steps(commands, step, waiter, ENTRY_RANGES_MAX, next_count)
        else:
            waiter(None)

    step_count = min(step_count, STEPS_PER_ROUND_MAX)
    commands.extend(([*step, runs], ignore_result) for _ in range(step_count - 1))
    commands.append(([*step, runs], on_result))  # applied last, so its result says whether work remains


def ignore_result(_: Any) -> None: ...
