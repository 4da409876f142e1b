"""Declares partition commands. A command is the list [number, *arguments], with its handler's signature as schema.

A handler takes (state, lease id, log time, *arguments), is deterministic and returns plain data. In arguments,
`ranges` is [[first, last], ...] and `items` is [[lease id, first, last], ...]. An argument with a default was
added later. One that the last release lacks declares its feature level in `arguments`, as a command does in
`since`. An argument that is not of a plain type has a rule there (cluster/model/level_rules.py).

A handler's lease id is unique to the command's place in the log. Only handlers that create a lease use it.

The decorator replaces the handler's name with a builder. So `leases.ack(subscription, items)` applies nothing: it
returns `[2, subscription, items]` for the leader to propose. A builder also takes keywords, unless the handler
ends its parameters with `/`. The command ends with the last argument that was given.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cache, wraps
from inspect import Parameter, signature
from typing import Any, Concatenate, ParamSpec, Protocol, cast

from msgspec import Struct

from cluster.model.level_rules import PLAIN, Field, Kind, Row, Rule, row_of

P = ParamSpec("P")

ENTRY_RANGES_MAX = 100
"""Work budget of one log entry, in record ranges, chosen so that the entry is applied in less than 5 ms."""

Costs = Callable[[str, int, int], int]
"""Estimates the work to update records, given (subscription, first offset, last offset)."""


class Declaration(Struct, frozen=True):
    handler: Callable[..., Any]
    cost: int | Callable[..., int] = 1
    """The share of ENTRY_RANGES_MAX that it takes, or a function of (`Costs`, *arguments) that estimates that."""
    settles: bool = False
    """Whether it settles leases, like an ack.

    Its arguments then begin with (subscription, items), and the leader may split it into several by its items.
    """
    step: int | None = None
    """Set if this command's work is unbounded. It is the number of another command, which does one bounded step.

    The leader proposes that step command instead, repeatedly, with the same arguments followed by a budget.
    """


class Builder(Protocol[P]):
    """Builds a command from its handler's arguments."""

    number: int

    def __call__(self, *arguments: P.args, **keywords: P.kwargs) -> list[Any]: ...


DECLARATIONS: dict[int, Declaration] = {}
"""Filled when table.py imports the handlers."""
KINDS: dict[int, Kind] = {}
"""The feature levels of each command and its arguments (cluster/model/level_rules.py)."""


def command(
    number: int,
    *,
    since: int = PLAIN,
    arguments: Mapping[str, Rule] | None = None,
    cost: int | Callable[..., int] = 1,
    settles: bool = False,
    step: int | None = None,
) -> Callable[[Callable[Concatenate[Any, int, int, P], Any]], Builder[P]]:
    """Register a handler (see `Declaration`), and replace it with its command's builder. Never reuse a number."""

    def register(handler: Callable[Concatenate[Any, int, int, P], Any]) -> Builder[P]:
        assert number not in DECLARATIONS, f"command number {number} is taken"
        DECLARATIONS[number] = Declaration(handler, cost, settles, step)
        KINDS[number] = Kind(handler.__name__, since, arguments_row(handler, arguments or {}, skipped=3))

        @wraps(handler)
        def build(*values: Any, **keywords: Any) -> list[Any]:
            if keywords:
                return [number, *values, *_in_order(_parameters(handler)[len(values) :], keywords)]
            return [number, *values]

        builder = cast(Builder[P], build)
        builder.number = number
        return builder

    return register


@cache
def _parameters(handler: Callable[..., Any]) -> list[Parameter]:
    """Return the parameters of a handler that are in the log."""
    return list(signature(handler).parameters.values())[3:]


def _in_order(parameters: Sequence[Parameter], keywords: dict[str, Any]) -> list[Any]:
    """Turn keyword arguments into positional ones. An argument that is skipped gets its default."""
    values = []
    for parameter in parameters:
        value = keywords.pop(parameter.name, parameter.default)
        assert value is not Parameter.empty, f"the argument {parameter.name} is missing"
        values.append(value)
        if not keywords:
            return values
    raise TypeError(f"unexpected arguments: {', '.join(keywords)}")


def arguments_row(handler: Callable[..., Any], rules: Mapping[str, Rule], skipped: int) -> Row:
    """Return the rule of a handler's arguments. The first `skipped` parameters are not in the log."""
    fields: list[Field] = []
    for parameter in list(signature(handler).parameters.values())[skipped:]:
        if parameter.kind is Parameter.VAR_POSITIONAL:  # it stands for the remaining arguments that have a rule
            named = {field.name for field in fields}
            fields += [Field(name, parameter.annotation) for name in rules if name not in named]
        else:
            fields.append(Field(parameter.name, parameter.annotation))
    return row_of(handler.__name__, fields, rules)


def ranges_cost(costs: Costs, subscription: str, ranges: Sequence[Sequence[int]], *_: object) -> int:
    """The cost of a command whose arguments begin (subscription, ranges)."""
    return sum([costs(subscription, first, last) for first, last in ranges])


def budget_cost(costs: Costs, *arguments: Any) -> int:
    """The cost of a step: its budget, which is its last argument."""
    return int(arguments[-1])
