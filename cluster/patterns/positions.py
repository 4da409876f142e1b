"""Matches a pattern at all positions of a name at once, where backtracking could take too long.

A set of positions is an integer, in which bit i stands for the position before character i. Each part of the
pattern (structure.py) turns the set where it may start into the set where it can end. For example, in "aba" the
atom `a` occurs at the positions 0 and 2 (0b101). If it may start at 0 or 1 (0b011), it can end only at 1:
(0b011 & 0b101) << 1 is 0b010.

A lookaround is a part of the kind "choice", whose `text` is its opening, such as "(?<!".

With `forward` false, a part is matched from right to left, so it turns its ends into its starts.

The work is limited by a count of steps and not by time, so every replica gets the same result.
"""

from __future__ import annotations

import math
import operator
from functools import lru_cache
from typing import NamedTuple

import regex

from cluster.patterns.structure import LOOKAROUNDS, Part

STEPS_MAX = 20_000
_START_OF_NAME = 1 << 0


class _Occurrences(NamedTuple):
    positions: int
    """Where an atom or a lookaround matches."""
    width: int
    """How many characters it consumes: 1, or 0 for an assertion.

    An atom that does not occur in the name also has 0. That is harmless, because it matches nowhere.
    """


class Positions:
    """Matches one name."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._steps = 0
        self._end_of_name = 1 << len(name)
        self._all = _positions_between(0, len(name) + 1)
        self._known: dict[Part | str, _Occurrences] = {}  # a cache; the key is a lookaround, or an atom's text

    def matches(self, root: Part, whole: bool) -> bool:
        """Search the name, or match the `whole` name. Raises TimeoutError after STEPS_MAX steps."""
        if whole:
            return bool(self._after(root, _START_OF_NAME, forward=True) & self._end_of_name)
        return bool(self._after(root, self._all, forward=True))

    def _after(self, part: Part, starts: int, forward: bool) -> int:
        """Return where `part` can end if it begins at one of `starts`."""
        self._steps += 1
        if self._steps > STEPS_MAX:
            raise TimeoutError
        if part.kind == "atom" or part.text in LOOKAROUNDS:
            positions, width = self._occurrences(part)
            if forward:
                return (starts & positions) << width
            return (starts >> width) & positions
        if part.kind == "choice":
            return self._after_any(part, starts, forward)
        if part.kind == "repeat":
            return self._after_repeat(part, starts, forward)
        # The part is a sequence.
        elements = part.parts if forward else reversed(part.parts)
        reached = starts
        for element in elements:
            reached = self._after(element, reached, forward)
            if not reached:
                break
        return reached

    def _after_repeat(self, repeat: Part, starts: int, forward: bool) -> int:
        """Match the required rounds, and then optional ones for as long as they reach new positions."""
        body = repeat.parts[0]
        reached = starts
        for _ in range(repeat.low):
            reached = self._after(body, reached, forward)
            if not reached:
                return 0
        if repeat.high == math.inf and self._width(body) == 1:
            return self._after_run(body, reached, forward)  # a shortcut for repeats such as `.*`
        newly_reached = reached
        rounds = repeat.low
        while newly_reached and rounds < repeat.high:
            newly_reached = self._after(body, newly_reached, forward) & ~reached
            reached |= newly_reached
            rounds += 1
        return reached

    def _after_run(self, part: Part, starts: int, forward: bool) -> int:
        """Return where any number of repetitions of a one-character part can end.

        Instead of one round per character, the rounds try jumps over 1, 2, 4, 8... matching characters. Each jump
        is optional, so together they cover every distance: 5 is the jump of 1 and the jump of 4.
        """
        advance = operator.lshift if forward else operator.rshift
        reached = starts
        length = 1
        run_ends = self._after(part, self._all, forward)  # where `length` matching characters in a row end
        while run_ends:
            reached |= run_ends & advance(reached, length)  # keep the jumps that pass only matching characters
            run_ends &= advance(run_ends, length)  # two adjacent runs make one of twice the length
            length *= 2
        return reached

    def _width(self, part: Part) -> float:
        """Return how many characters each match of a part takes, or NaN if that varies.

        NaN propagates through the sums and products of the enclosing parts.
        """
        self._steps += 1
        if part.kind == "atom" or part.text in LOOKAROUNDS:
            return self._occurrences(part).width
        widths = [self._width(inner) for inner in part.parts]
        if part.kind == "choice":
            branches_agree = len(set(widths)) == 1
            return widths[0] if branches_agree else math.nan
        if part.kind == "sequence":
            return sum(widths)
        # The part is a repeat.
        return widths[0] * part.low if part.low == part.high else math.nan

    def _after_any(self, choice: Part, starts: int, forward: bool) -> int:
        ends = 0
        for branch in choice.parts:
            ends |= self._after(branch, starts, forward)
        return ends

    def _occurrences(self, part: Part) -> _Occurrences:
        key = part.text if part.kind == "atom" else part
        if key not in self._known:
            self._known[key] = self._find_atom(part) if part.kind == "atom" else self._find_lookaround(part)
        return self._known[key]

    def _find_atom(self, atom: Part) -> _Occurrences:
        """Find where an atom matches. One search result covers a whole run of adjacent matches."""
        positions = 0
        width = 0  # stays 0 if the atom never occurs
        for run in _runs_of(atom.text).finditer(self._name, concurrent=False):
            start, end = run.span()
            if end > start:
                positions |= _positions_between(start, end)
                width = 1
            else:  # an assertion, such as ^
                positions |= 1 << start
                width = 0
        return _Occurrences(positions, width)

    def _find_lookaround(self, lookaround: Part) -> _Occurrences:
        # A lookbehind holds where its contents can end, which matching forward finds. A lookahead holds where its
        # contents can start, which matching backward finds.
        is_lookbehind = "<" in lookaround.text
        is_negative = "!" in lookaround.text
        positions = self._after_any(lookaround, self._all, forward=is_lookbehind)
        if is_negative:
            positions = self._all & ~positions
        return _Occurrences(positions, width=0)


def _positions_between(start: int, end: int) -> int:
    """Return the set of the positions from `start` up to, but not including, `end`."""
    return (1 << end) - (1 << start)


@lru_cache(maxsize=4_096)
def _runs_of(atom: str) -> regex.Pattern[str]:
    return regex.compile(f"(?:{atom})+")
