"""Matches a pattern at all positions of a name at once, where backtracking could take too long.

A set of positions is an integer with one bit for each. The work is counted, so every replica gets the same result.
"""

from __future__ import annotations

import math
from functools import lru_cache

import regex

from cluster.patterns.structure import Part

STEPS_MAX = 20_000


class Positions:
    def __init__(self, name: str) -> None:
        self._name, self._steps = name, 0
        self._all = (2 << len(name)) - 1
        self._known: dict[Part | str, tuple[int, int]] = {}

    def matches(self, root: Part, whole: bool) -> bool:
        """Raises TimeoutError after STEPS_MAX steps."""
        return bool(self._after(root, 1, True) >> len(self._name) if whole else self._after(root, self._all, True))

    def _after(self, part: Part, starts: int, forward: bool) -> int:
        """Return where `part` can end if it begins at one of `starts`."""
        self._steps += 1
        if self._steps > STEPS_MAX:
            raise TimeoutError
        if part.kind == "atom" or part.text.endswith(("=", "!")):
            where, width = self._occurrences(part)
            return (starts & where) << width if forward else (starts >> width) & where
        if part.kind == "choice":
            return self._after_any(part, starts, forward)
        for each in (part.parts if forward else part.parts[::-1]) * part.low:
            if not (starts := self._after(each, starts, forward)):
                return 0
        if part.high == math.inf and self._width(part.parts[0]) == 1:
            return self._after_run(part.parts[0], starts, forward)
        new, count = starts, part.low
        while new and count < part.high:
            new, count = self._after(part.parts[0], new, forward) & ~starts, count + 1
            starts |= new
        return starts

    def _after_run(self, part: Part, starts: int, forward: bool) -> int:
        """Repeat a part that takes one character. Each round doubles the length of the runs that it crosses."""
        ends, length = self._after(part, self._all, forward), 1
        while ends:
            starts |= ends & (starts << length if forward else starts >> length)
            ends, length = ends & (ends << length if forward else ends >> length), 2 * length
        return starts

    def _width(self, part: Part) -> float:
        """Return how many characters a part takes in this name, or NaN if that varies."""
        self._steps += 1
        if part.kind == "atom" or part.text.endswith(("=", "!")):
            return self._occurrences(part)[1]
        widths = [self._width(each) for each in part.parts]
        if part.kind == "choice":
            return widths[0] if len({*widths}) == 1 else math.nan
        return sum(widths) * part.low if part.low == part.high else math.nan

    def _after_any(self, choice: Part, starts: int, forward: bool) -> int:
        ends = 0
        for each in choice.parts:
            ends |= self._after(each, starts, forward)
        return ends

    def _occurrences(self, part: Part) -> tuple[int, int]:
        """Return where an atom or a lookaround matches, and how many characters it takes."""
        key = part.text if part.kind == "atom" else part
        if key not in self._known:
            if part.kind == "atom":
                where = width = 0
                for found in _runs_of(part.text).finditer(self._name, concurrent=False):
                    start, end = found.span()
                    where, width = where | ((1 << end) - (1 << start) or 1 << start), int(end > start)
                self._known[key] = where, width
            else:
                where = self._after_any(part, self._all, "<" in part.text)
                self._known[key] = self._all & ~where if "!" in part.text else where, 0
        return self._known[key]


@lru_cache(maxsize=4_096)
def _runs_of(atom: str) -> regex.Pattern[str]:
    return regex.compile(f"(?:{atom})+")
