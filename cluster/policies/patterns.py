"""Matches names against the regular expressions of policies, with the same result on every replica."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress

from cluster.patterns.pattern import Pattern, compile_pattern
from plait.wire.errors import SettingInvalid

PATTERN_CHARACTERS_MAX = 1_000
SIZE_MAX = 5_000
"""The most atoms and groups in a pattern, once its repetitions are unrolled."""


def check_pattern(pattern: str) -> Pattern:
    """Compile a policy's pattern. Raises SettingInvalid if it is invalid or too complex."""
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
        """Maps a literal text to the (index, pattern) pairs whose every match contains that text.

        A name that lacks the text is not tested against those patterns.
        """
        for index, pattern in enumerate(patterns):
            with suppress(ValueError):
                compiled = compile_pattern(pattern)
                if compiled.is_deterministic:
                    self._by_text.setdefault(compiled.required_text, []).append((index, compiled))

    def matching(self, name: str) -> frozenset[int]:
        """Return the indexes of the patterns that are found in `name`."""
        indexes = []
        for text in self._by_text:
            if text in name:
                for index, pattern in self._by_text[text]:
                    if pattern.matches(name):
                        indexes.append(index)
        return frozenset(indexes)

    def matching_each(self, names: Sequence[str]) -> list[tuple[int, ...]]:
        """Like `matching` for each name, but several times faster."""
        indexes: list[tuple[int, ...]] = [()] * len(names)
        for text, patterns in self._by_text.items():
            possible = [position for position, name in enumerate(names) if text in name]
            for index, pattern in patterns:
                # Built once, which saves a tuple for each name's first match: `() + only_this` copies nothing.
                only_this = (index,)
                for position in possible:
                    if pattern.matches(names[position]):
                        indexes[position] += only_this
        return indexes

    def candidates(self, keys: Iterable[str]) -> Iterable[str]:
        """Quickly narrow down queues' full names to those that contain the required text of some pattern."""
        if "" in self._by_text:  # a pattern requires no text
            return keys
        required = re.compile("|".join(map(re.escape, self._by_text)))
        return filter(required.search, keys)
