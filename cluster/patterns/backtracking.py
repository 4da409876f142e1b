"""Matches backreferences, conditions and atomic groups by backtracking, in counted steps.

Each part yields the states in which it can end, in the order in which the `regex` library would try them.
A lookbehind runs from right to left.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from itertools import islice
from typing import NamedTuple

import regex

from cluster.patterns.structure import Part, Structure

STEPS_MAX = 10_000


class _State(NamedTuple):
    at: int
    captured: dict[int, str]
    """By group number. States share it, so it is never modified."""


class Backtracking:
    def __init__(self, structure: Structure, name: str) -> None:
        self._structure = structure
        self._name = name
        self._steps = 0

    def matches(self, whole: bool) -> bool:
        """Raises TimeoutError after STEPS_MAX steps."""
        for start in range(1 if whole else len(self._name) + 1):
            for end in self._ends(self._structure.root, _State(start, {}), True):
                if not whole or end.at == len(self._name):
                    return True
        return False

    def _ends(self, part: Part, start: _State, forward: bool) -> Iterator[_State]:
        self._count_step()
        if part.kind == "atom":
            return (
                self._backreference(part, start, forward) if part.reference else self._atom(part, start, forward)
            )
        if part.kind == "sequence":
            return self._sequence(part, start, forward)
        if part.text.endswith(("=", "!")):
            return self._lookaround(part, start)
        ends = self._repeat(part, start, forward) if part.kind == "repeat" else self._choice(part, start, forward)
        is_atomic = part.mode == "+" or part.text == "(?>"
        return islice(ends, 1) if is_atomic else ends

    def _count_step(self) -> None:
        self._steps += 1
        if self._steps > STEPS_MAX:
            raise TimeoutError

    def _atom(self, atom: Part, start: _State, forward: bool) -> Iterator[_State]:
        if forward:
            found = _compile(atom.text).match(self._name, start.at, concurrent=False)
        else:
            found = _compile(f"(?<=({atom.text}))").match(self._name, start.at, concurrent=False)
        if found:
            yield _State(found.end() if forward else found.start(1), start.captured)

    def _backreference(self, atom: Part, start: _State, forward: bool) -> Iterator[_State]:
        wanted = self._referred_text(atom, start)
        if wanted is None:
            return
        end = start.at + len(wanted) if forward else start.at - len(wanted)
        if 0 <= end <= len(self._name) and _is_same_text(wanted, self._between(start.at, end), atom.flags):
            yield _State(end, start.captured)

    def _sequence(self, sequence: Part, start: _State, forward: bool) -> Iterator[_State]:
        parts = sequence.parts if forward else sequence.parts[::-1]
        untried = [iter([start])]  # the states after no part, after one part, and so on
        while untried:
            state = next(untried[-1], None)
            matched = len(untried) - 1
            if state is None:
                untried.pop()
            elif matched == len(parts):
                self._count_step()
                yield state
            else:
                untried.append(self._ends(parts[matched], state, forward))

    def _choice(self, choice: Part, start: _State, forward: bool) -> Iterator[_State]:
        branches = choice.parts
        if choice.reference:
            is_met = self._referred_text(choice, start) is not None
            branches = branches[:1] if is_met else branches[1:] or [Part("sequence")]
        for branch in branches:
            for end in self._ends(branch, start, forward):
                if choice.captures:
                    yield _State(end.at, end.captured | {choice.captures: self._between(start.at, end.at)})
                else:
                    yield end

    def _lookaround(self, choice: Part, start: _State) -> Iterator[_State]:
        end = next(self._choice(choice, start, forward="<" not in choice.text), None)
        if choice.text.endswith("!"):
            if end is None:
                yield start
        elif end is not None:
            yield _State(start.at, end.captured)

    def _repeat(self, repeat: Part, start: _State, forward: bool) -> Iterator[_State]:
        """A lazy repetition yields a state before it tries another round from there, and a greedy one after."""
        is_lazy = repeat.mode == "?"
        path: list[_State] = []  # the state after no round, after one round, and so on
        untried = [iter([start])]  # the alternatives to each of those, and the candidates for the next
        while True:
            state = next(untried[-1], None)
            rounds = len(path)
            if state is None:
                if not path:
                    return
                untried.pop()
                exhausted = path.pop()
                if not is_lazy and len(path) >= repeat.low:
                    yield exhausted
            elif rounds == repeat.high or (rounds > repeat.low and state.at == path[-1].at):
                yield state  # a round that took no character is the last
            else:
                if is_lazy and rounds >= repeat.low:
                    yield state
                path.append(state)
                untried.append(self._ends(repeat.parts[0], state, forward))

    def _referred_text(self, part: Part, state: _State) -> str | None:
        return state.captured.get(self._structure.groups.get(part.reference, 0))

    def _between(self, one: int, other: int) -> str:
        return self._name[min(one, other) : max(one, other)]


def _is_same_text(one: str, other: str, flags: str) -> bool:
    """Compare texts of one length, with the library's rules for ignoring case."""
    if "i" not in flags:
        return one == other
    return _compile(rf"(?s)(.*)\0(?{flags}:\1)").fullmatch(f"{one}\0{other}", concurrent=False) is not None


@lru_cache(maxsize=4_096)
def _compile(text: str) -> regex.Pattern[str]:
    return regex.compile(text)
