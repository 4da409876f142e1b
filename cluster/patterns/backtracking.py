"""Matches backreferences, conditions and atomic groups by backtracking, in counted steps.

Each part of the pattern (structure.py) yields the states in which it can end, in the order in which the `regex`
library would try them. To backtrack is to ask an earlier part for its next state. Sequences and repetitions keep
those iterators on a stack, since recursion would be too deep for a long name.

A part is an *atom* (such as one character or a backreference), a *sequence*, a *repeat* or a *choice*. Every group
is a choice, even if it has only one branch. A lookbehind runs from right to left, with `forward` false.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from itertools import islice
from typing import NamedTuple

import regex

from cluster.patterns.structure import LOOKAROUNDS, Part, Structure

STEPS_MAX = 10_000


class _State(NamedTuple):
    at: int
    """The position in the name."""
    captured: dict[int, str]
    """The text of each group, by its number. States share it, so it is never modified."""


class Backtracking:
    def __init__(self, structure: Structure, name: str) -> None:
        self._structure = structure
        self._name = name
        self._steps = 0

    def matches(self, whole: bool) -> bool:
        """Search the name, or match the `whole` name. Raises TimeoutError after STEPS_MAX steps."""
        last_start = 0 if whole else len(self._name)
        for start in range(last_start + 1):
            for end in self._ends(self._structure.root, _State(start, {}), forward=True):
                if not whole or end.at == len(self._name):
                    return True
        return False

    def _ends(self, part: Part, start: _State, forward: bool) -> Iterator[_State]:
        self._count_step()
        if part.kind == "atom":
            if part.reference:
                return self._backreference(part, start, forward)
            return self._atom(part, start, forward)
        if part.kind == "sequence":
            return self._sequence(part, start, forward)
        if part.text in LOOKAROUNDS:
            return self._lookaround(part, start)
        ends = self._repeat(part, start, forward) if part.kind == "repeat" else self._choice(part, start, forward)
        is_atomic = part.mode == "+" or part.text == "(?>"  # a possessive repeat, or an atomic group
        return islice(ends, 1) if is_atomic else ends  # an atomic part keeps its first match

    def _count_step(self) -> None:
        self._steps += 1
        if self._steps > STEPS_MAX:
            raise TimeoutError

    def _atom(self, atom: Part, start: _State, forward: bool) -> Iterator[_State]:
        if forward:
            match = _compile(atom.text).match(self._name, start.at, concurrent=False)
            if match:
                yield _State(match.end(), start.captured)
        else:
            # A group inside a lookbehind shows where the atom begins.
            match = _compile(f"(?<=({atom.text}))").match(self._name, start.at, concurrent=False)
            if match:
                yield _State(match.start(1), start.captured)

    def _backreference(self, atom: Part, start: _State, forward: bool) -> Iterator[_State]:
        wanted = self._referred_text(atom, start)
        if wanted is None:
            return
        end = start.at + len(wanted) if forward else start.at - len(wanted)
        if 0 <= end <= len(self._name) and _is_same_text(wanted, self._between(start.at, end), atom.flags):
            yield _State(end, start.captured)

    def _sequence(self, sequence: Part, start: _State, forward: bool) -> Iterator[_State]:
        parts = sequence.parts if forward else sequence.parts[::-1]
        untried = [iter([start])]  # untried[n] yields the remaining states after the first n parts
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
        if choice.reference:  # a condition: (?(group)yes|no)
            yes_branch, *no_branches = choice.parts
            if self._referred_text(choice, start) is not None:
                branches = [yes_branch]
            elif no_branches:
                branches = no_branches
            else:
                branches = [Part("sequence")]  # matches the empty text
        for branch in branches:
            for end in self._ends(branch, start, forward):
                if choice.captures:  # the number of a capturing group, or 0
                    yield _State(end.at, end.captured | {choice.captures: self._between(start.at, end.at)})
                else:
                    yield end

    def _lookaround(self, choice: Part, start: _State) -> Iterator[_State]:
        # `choice.text` is how the group opens: "(?=", "(?!", "(?<=" or "(?<!".
        is_lookahead = "<" not in choice.text
        is_negative = "!" in choice.text
        end = next(self._choice(choice, start, forward=is_lookahead), None)
        if is_negative:
            if end is None:
                yield start
        elif end is not None:
            yield _State(start.at, end.captured)

    def _repeat(self, repeat: Part, start: _State, forward: bool) -> Iterator[_State]:
        """Yield the states after each allowed number of rounds, by a depth-first search.

        A round is one match of the repeated part, and `repeat.low` to `repeat.high` rounds are allowed. A lazy
        repetition yields a state before it tries another round from there, and a greedy one after.
        """
        is_lazy = repeat.mode == "?"
        path: list[_State] = []  # path[n] is the state after n rounds that is being explored
        untried = [iter([start])]  # untried[n] yields the remaining states after n rounds
        while True:
            state = next(untried[-1], None)
            rounds = len(path)
            if state is None:  # this round has no further way to match, so go back by one
                if not path:
                    return
                untried.pop()
                exhausted = path.pop()
                if not is_lazy and len(path) >= repeat.low:
                    yield exhausted
            elif rounds == repeat.high:
                yield state
            elif rounds > repeat.low and state.at == path[-1].at:
                yield state  # stop after an optional round that matched the empty text, which could repeat forever
            else:
                if is_lazy and rounds >= repeat.low:
                    yield state
                path.append(state)
                untried.append(self._ends(repeat.parts[0], state, forward))

    def _referred_text(self, part: Part, state: _State) -> str | None:
        """Return the text of the group that a part refers to, or None if that group has not matched."""
        group_number = self._structure.groups.get(part.reference, 0)  # no group has the number 0
        return state.captured.get(group_number)

    def _between(self, one: int, other: int) -> str:
        return self._name[min(one, other) : max(one, other)]


def _is_same_text(one: str, other: str, flags: str) -> bool:
    """Compare texts of one length, with the library's rules for ignoring case."""
    if "i" not in flags:
        return one == other
    # Join the texts with a NUL, and let the library match the second as a backreference to the first.
    same_text_twice = _compile(rf"(?s)(.*)\0(?{flags}:\1)")
    return same_text_twice.fullmatch(f"{one}\0{other}", concurrent=False) is not None


@lru_cache(maxsize=4_096)
def _compile(text: str) -> regex.Pattern[str]:
    return regex.compile(text)
