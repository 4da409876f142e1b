"""The regular expressions of permissions, policies, searches and Kafka's subscriptions."""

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


class Pattern:
    """Searches a name, or matches the `whole` name. Raises ValueError."""

    def __init__(self, text: str, *, whole: bool = False, is_python: bool = False) -> None:
        import regex  # only clusters that use patterns need it

        text.encode()
        self.structure = structure = Structure(text, is_python)
        if (size := structure.root.size) > SIZE_MAX:
            raise ValueError("it is too complex; use fewer or smaller repetitions")
        try:
            compiled = regex.compile(structure.text, cache_pattern=False)
        except (regex.error, OverflowError) as error:
            raise ValueError(getattr(error, "msg", error)) from None
        self._whole, self._run = whole, compiled.fullmatch if whole else compiled.search
        self._safe_length = length = QUALIFIED_NAME_BYTES_MAX
        while length >= 0 and size * sum(self._ways(each, length + 1) for each in structure.root.parts) > WORK_MAX:
            self._safe_length = length = length * 2 // 3 - 1

    def _ways(self, branch: Part, positions: int) -> float:
        """A search begins at every position unless it is anchored, and never returns from a final `.*`."""
        if self._whole or not (parts := branch.parts):
            return branch.ways(positions)
        is_open = not parts[-1].low and parts[-1].parts[0].kind == "atom"
        starts = 1 if parts[0].text == "^" else positions
        return starts * Part("sequence", "", parts[:-1] if is_open else parts).ways(positions)

    @property
    def is_deterministic(self) -> bool:
        """Whether no name's result depends on the clock."""
        return self._safe_length == QUALIFIED_NAME_BYTES_MAX or not self.structure.needs_backtracking

    @property
    def required_text(self) -> str:
        """Text that every match contains. Looking for it is much faster than a search."""
        first, *others = self.structure.root.parts
        texts = (each.text if each.kind == "atom" and not others else "" for each in first.parts)
        return max("".join(each[-1] if _LITERAL.fullmatch(each) else "\0" for each in texts).split("\0"), key=len)

    def matches(self, name: str) -> bool | None:
        """Return None if that takes too much work."""
        if len(name) <= self._safe_length:
            return self._run(name, concurrent=False) is not None
        from cluster.patterns.backtracking import Backtracking
        from cluster.patterns.positions import Positions

        try:
            if not self.structure.needs_backtracking:
                return Positions(name).matches(self.structure.root, self._whole)
            with suppress(TimeoutError):  # which may only mean that the machine is busy
                return self._run(name, concurrent=False, timeout=TIMEOUT_S) is not None
            return Backtracking(self.structure, name).matches(self._whole)
        except TimeoutError:
            return None


compile_pattern = lru_cache(maxsize=COMPILED_MAX)(Pattern)
