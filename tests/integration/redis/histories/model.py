"""A model of Redis's streams and counters, and a search for an order in which it gives a history's replies.

The model names an entry by its unique value, because the server chooses the IDs. Each stream has one group.
tests/differential/test_redis_gateway.py checks the model against Redis.
"""

from dataclasses import dataclass, field, replace
from math import inf
from typing import NamedTuple


@dataclass(frozen=True)
class Stream:
    added: tuple = field(default=(), repr=False)
    live: tuple = ()
    cursor: int = 0
    """How many of `added` the group has passed."""
    pending: frozenset = frozenset()

    def run(self, name, argument):
        """Return the next state and the reply."""
        match name:
            case "XADD":
                value, length = argument
                stream = replace(self, added=(*self.added, value), live=(*self.live, value))
                return stream if length is None else stream.run("MAXLEN", length)[0], value
            case "MAXLEN":
                return self._keep(self.live[max(0, len(self.live) - argument) :])
            case "MINID":
                position = self.added.index(argument) if argument in self.added else 0
                return self._keep([value for value in self.live if value in self.added[position:]])
            case "XDEL":
                return self._keep([value for value in self.live if value != argument])
            case "XACK":
                return replace(self, pending=self.pending - {argument}), int(argument in self.pending)
            case "XACKDEL":
                if argument not in self.pending:
                    return self, [-1]
                return self.run("XACK", argument)[0].run("XDEL", argument)[0], [1]
            case "XREADGROUP":
                values = [value for value in self.added[self.cursor :] if value in self.live][:argument]
                cursor = self.added.index(values[-1]) + 1 if values else self.cursor
                return replace(self, cursor=cursor, pending=self.pending.union(values)), values
            case "XRANGE":
                return self, list(self.live)
            case "XLEN":
                return self, len(self.live)
            case "XPENDING":
                return self, len(self.pending)

    def _keep(self, values):
        return replace(self, live=tuple(values)), len(self.live) - len(values)


class Counters(NamedTuple):
    x: int = 0
    y: int = 0

    def run(self, name, argument):
        if name == "MGET":
            return self, list(self)
        key, amount = argument
        value = getattr(self, key) + amount
        return self._replace(**{key: value}), value


@dataclass(eq=False)
class Unit:
    """Commands on one stream, or on the counters, that must take effect at one moment between two times."""

    commands: list
    start: float
    end: float = inf
    replies: list | None = None
    """None if it is unknown whether they ran."""
    after: "Unit | None" = field(default=None, repr=False)
    """The unit before it in the same pipeline."""


def run_unit(state, unit):
    replies = []
    for command in unit.commands:
        state, reply = state.run(*command)
        replies.append(reply)
    return state, replies


def objection(state, units):
    """Search as Wing and Gong do. Return None if there is an order, or else describe the furthest dead end."""
    furthest = (-inf, None, [])
    stack = [(state, frozenset(units))]
    seen = set(stack)
    while stack:
        state, left = stack.pop()
        ends = [unit.end for unit in left if unit.replies is not None]
        if not ends:
            return None
        first_end = min(ends)
        candidates = [unit for unit in left if unit.start <= first_end]
        if first_end > furthest[0]:
            furthest = first_end, state, candidates
        for unit in sorted(candidates, key=lambda unit: -unit.end):
            if unit.after in left and unit.after.replies is not None:
                continue
            following, replies = run_unit(state, unit)
            step = following, left - {unit}
            if unit.replies in (None, replies) and step not in seen:
                seen.add(step)
                stack.append(step)
    _, state, candidates = furthest
    return "\n".join(map(str, [state, *sorted(candidates, key=lambda unit: unit.end)]))
