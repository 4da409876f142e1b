"""The regular expressions of permissions, policies, searches and Kafka's subscriptions.

The `regex` library backtracks, which can take exponential time. A `Pattern` therefore computes the longest name
that is safe for the library, and matches longer ones with matchers that count their steps. structure.py explains
atoms and the other parts of a pattern.

The work is estimated as the pattern's size times its *ways*: the alternatives that backtracking may have to try.
"""

from __future__ import annotations

import re
from contextlib import suppress
from functools import lru_cache

from cluster.patterns.structure import Part, Structure
from plait.wire.names import QUALIFIED_NAME_BYTES_MAX

SIZE_MAX = 30_000
"""Maximum atoms after unrolling. Compiling takes about two microseconds for each."""
WORK_MAX = 1_000_000
"""The library matches a name if it cannot need more steps than this."""
TIMEOUT_S = 0.002
"""How long the library may try a name that needs backtracking, before counted steps decide."""
COMPILED_MAX = 4_096

_LITERAL = re.compile(r"\\[^A-Za-z0-9]|[^.^$]")
"""An atom that stands for its own last character: escaped punctuation, or one character other than . ^ $."""


class Pattern:
    """Searches a name, or matches the `whole` name. Raises ValueError.

    Where the syntax of Python and RE2 differs, `is_python` selects Python's.
    """

    def __init__(self, text: str, *, whole: bool = False, is_python: bool = False) -> None:
        import regex  # only clusters that use patterns need it

        text.encode()  # raises a ValueError for lone surrogates
        self.structure = Structure(text, is_python)
        size = self.structure.root.size
        if size > SIZE_MAX:
            raise ValueError("it is too complex; use fewer or smaller repetitions")
        try:
            compiled = regex.compile(self.structure.text, cache_pattern=False)
        except (regex.error, OverflowError) as error:
            raise ValueError(getattr(error, "msg", error)) from None
        self._whole = whole
        self._run = compiled.fullmatch if whole else compiled.search
        self._safe_length = self._find_safe_length(size)

    def _find_safe_length(self, size: int) -> int:
        """Return a length up to which no name costs the library more than WORK_MAX, or -1 if there is none."""
        length = QUALIFIED_NAME_BYTES_MAX
        while length >= 0:
            positions = length + 1  # a match can also begin at the end of the name
            ways = sum(self._ways(branch, positions) for branch in self.structure.root.parts)
            if size * ways <= WORK_MAX:
                break
            length = length * 2 // 3 - 1  # try about a third less
        return length

    def _ways(self, branch: Part, positions: int) -> float:
        """Return an upper bound on the ways in which the library can try one top-level branch on a name."""
        parts = branch.parts
        if self._whole or not parts:
            return branch.ways(positions)
        # A search tries the branch at every position of the name, unless it begins with "^".
        is_anchored = parts[0].text == "^"
        starts = 1 if is_anchored else positions
        last = parts[-1]
        ends_with_optional_atom = last.kind == "repeat" and last.low == 0 and last.parts[0].kind == "atom"
        if ends_with_optional_atom:
            parts = parts[:-1]  # an ending such as `.*` always matches, so a search never backtracks into it
        return starts * Part("sequence", parts=parts).ways(positions)

    @property
    def is_deterministic(self) -> bool:
        """Whether every name is matched without the library's timeout, so that all replicas agree."""
        return self._safe_length == QUALIFIED_NAME_BYTES_MAX or not self.structure.needs_backtracking

    @property
    def required_text(self) -> str:
        """Text that every match contains. Looking for it is much faster than a search."""
        first_branch, *other_branches = self.structure.root.parts
        if other_branches:
            return ""
        runs = [""]  # of consecutive literal characters
        for part in first_branch.parts:
            # An atom's text includes its flags, as in "(?i:a)", so a case-insensitive letter is not a literal.
            is_literal = part.kind == "atom" and _LITERAL.fullmatch(part.text)
            # A NUL character (not the regex escape) also ends a run. That is safe: a shorter run is required too.
            if is_literal and not part.text.endswith("\x00"):
                runs[-1] += part.text[-1]  # without the backslash of an escape
            else:
                runs.append("")
        return max(runs, key=len)

    def matches(self, name: str) -> bool | None:
        """Return whether the name matches, or None if finding out takes too much work."""
        if len(name) <= self._safe_length:
            return self._run(name, concurrent=False) is not None
        # The name is too long for the library. `Positions` matches without backtracking, if the pattern allows.
        # Otherwise the library gets a short try, and then `Backtracking` decides. Both classes count their steps.
        from cluster.patterns.backtracking import Backtracking
        from cluster.patterns.positions import Positions

        try:
            if not self.structure.needs_backtracking:
                return Positions(name).matches(self.structure.root, self._whole)
            with suppress(TimeoutError):  # the machine may just be busy, so counted steps decide then
                return self._run(name, concurrent=False, timeout=TIMEOUT_S) is not None
            return Backtracking(self.structure, name).matches(self._whole)
        except TimeoutError:  # `Positions` or `Backtracking` has used up its steps
            return None


compile_pattern = lru_cache(maxsize=COMPILED_MAX)(Pattern)
