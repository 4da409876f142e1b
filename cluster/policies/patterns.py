"""Searches names for policy patterns, with the same result on every replica."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress

from cluster.patterns.pattern import Pattern, compile_pattern
from cluster.patterns.structure import Structure
from plait.wire.errors import SettingInvalid

PATTERN_CHARACTERS_MAX = 1_000
SIZE_MAX = 5_000

_BODY = r"(?:\\.|[^()\\]|\([^?()][^()]*\))*\)"
_LEVEL_7_LOOKAROUND = re.compile(
    rf"^\^\((\?:)?\(\?!{_BODY}\.\)[*+]\$$|^(\(\?i\))?\^([\w.:-]|\\\W)*(\(\?[=!]{_BODY})+|(\(\?<[=!]{_BODY})+\$$"
)
_BEYOND_RE2 = re.compile(r"\\[hmuMNUZ]|\(\?\w*[#aux]")


def check_pattern(pattern: str) -> Pattern:
    """Raises SettingInvalid."""
    if len(pattern) > PATTERN_CHARACTERS_MAX:
        raise SettingInvalid(f"a policy's pattern has at most {PATTERN_CHARACTERS_MAX:,} characters")
    try:
        compiled = Pattern(pattern)  # not cached, because searches and refused patterns come here too
    except ValueError as error:
        raise SettingInvalid(f"pattern {pattern!r:.100} is not a supported regular expression: {error}") from None
    if compiled.structure.root.size > SIZE_MAX or not compiled.is_deterministic:
        raise SettingInvalid(f"pattern {pattern!r:.100} is too complex; use fewer or smaller repetitions")
    return compiled


class PatternSet:
    """Searches a name for many patterns. An invalid pattern matches nothing."""

    def __init__(self, patterns: Sequence[str]) -> None:
        self._by_text: dict[str, list[tuple[int, Pattern]]] = {}
        for index, pattern in enumerate(patterns):
            with suppress(ValueError):
                if (compiled := compile_pattern(pattern)).is_deterministic:
                    self._by_text.setdefault(compiled.required_text, []).append((index, compiled))

    def matching(self, name: str) -> frozenset[int]:
        """Return the indexes of the patterns that are found in `name`."""
        possible = filter(name.__contains__, self._by_text)
        return frozenset(index for text in possible for index, each in self._by_text[text] if each.matches(name))

    def matching_each(self, names: Sequence[str]) -> list[tuple[int, ...]]:
        """Like `matching` for each name, but several times faster."""
        found: list[tuple[int, ...]] = [()] * len(names)
        for text, patterns in self._by_text.items():
            possible = [at for at, name in enumerate(names) if text in name]
            for index, pattern in patterns:
                own = (index,)  # shared by the names that only this pattern matches
                for at in possible:
                    if pattern.matches(names[at]):
                        found[at] += own
        return found

    def candidates(self, keys: Iterable[str]) -> Iterable[str]:
        """Leave out keys of which no part can match."""
        if "" in self._by_text:
            return keys
        required = re.compile("|".join(map(re.escape, self._by_text)))
        return filter(required.search, keys)


def is_known_at_level_7(pattern: str) -> bool:
    """Return whether nodes with only RE2's syntax and lookaround at the ends of a name give the same results."""
    with suppress(ValueError):
        structure = Structure(_LEVEL_7_LOOKAROUND.sub("", pattern), False)
        return not (structure.has_lookaround or structure.needs_backtracking or _BEYOND_RE2.search(pattern))
    return False
