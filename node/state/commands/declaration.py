"""Declares partition commands. A command is the list [number, *arguments], with its handler's signature as schema.

A handler takes (state, lease id, log time, *arguments), is deterministic and returns plain data. In arguments,
`ranges` is [[first, last], ...] and `items` is [[lease id, first, last], ...]. An argument with a default was
added later, and is only passed once the cluster has its feature level.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import wraps
from typing import Any, Concatenate, ParamSpec, cast

from cluster.model.features import FIRST_FEATURE
from node.records.entries import Command

P = ParamSpec("P")

ENTRY_RANGES_MAX = 100
"""Work budget of one log entry, in record ranges, chosen so that the entry is applied in less than 5 ms."""

Costs = Callable[[str, int, int], int]
"""Estimates the work to update records, given (subscription, first offset, last offset)."""


@dataclass(frozen=True, slots=True)
class Declaration:
    handler: Callable[..., Any]
    since: int = FIRST_FEATURE
    """The feature level that the cluster needs before the command may be written."""
    cost: int | Callable[..., int] = 1
    """The share of ENTRY_RANGES_MAX that it takes, or a function of (`Costs`, *arguments) that estimates that."""
    settles: bool = False
    """Whether its arguments begin (subscription, items), and it can be split by items with the same effect."""
    step: Command | None = None
    """For unbounded work: the command that does a part of it, given the budget as a further argument."""


DECLARATIONS: dict[int, Declaration] = {}
"""Filled when table.py imports the handlers."""


def command(
    number: Command,
    *,
    since: int = FIRST_FEATURE,
    cost: int | Callable[..., int] = 1,
    settles: bool = False,
    step: Command | None = None,
) -> Callable[[Callable[Concatenate[Any, int, int, P], Any]], Callable[P, list[Any]]]:
    """Register a handler (see `Declaration`), and replace it with a function that builds its command."""

    def register(handler: Callable[Concatenate[Any, int, int, P], Any]) -> Callable[P, list[Any]]:
        assert number not in DECLARATIONS, f"{number.name} has two handlers"
        DECLARATIONS[number] = Declaration(handler, since, cost, settles, step)
        tag = number.value
        return cast(Callable[P, list[Any]], wraps(handler)(lambda *arguments: [tag, *arguments]))

    return register


def budget_cost(costs: Costs, *arguments: Any) -> int:
    """The cost of a step: its budget, which is its last argument."""
    return int(arguments[-1])
