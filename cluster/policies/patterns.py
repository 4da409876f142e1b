"""Searches names for policy patterns with RE2, which takes linear time and gives every replica the same result.

RE2 has no lookaround. One at a fixed position is the same as a second search, so those are translated.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any

from plait.wire.errors import SettingInvalid

PATTERN_CHARACTERS_MAX = 1_000
INSTRUCTIONS_MAX = 5_000
"""Maximum size of a compiled pattern, which bounds the time per character of a name."""

Alternative = dict[str, bool]
"""RE2 expressions, and whether each must be found in the name or must not."""

_TOKEN = re.compile(r"\\Q.*?(?:\\E|$)|\\.|\[\^?\]?(?:\[:\w+:\]|\\.|[^]\\])*\]|.", re.DOTALL)
_LITERAL = re.compile(r"\\[^A-Za-z0-9]|[^\\^$*+?{}()\[|]")
_WITHOUT = re.compile(r"\^\((?:\?:)?\(\?!(.*)\)\.\)([*+])\$")
"""The idiom `^((?!word).)*$`."""


def check_pattern(pattern: str) -> None:
    """Raises SettingInvalid."""
    if len(pattern) > PATTERN_CHARACTERS_MAX:
        raise SettingInvalid(f"a policy's pattern has at most {PATTERN_CHARACTERS_MAX:,} characters")
    if sum(_compile(each).programsize for terms in _translate(pattern) for each in terms) > INSTRUCTIONS_MAX:
        raise SettingInvalid(f"pattern {pattern!r:.100} is too complex; use fewer or smaller repetitions")


class PatternSet:
    """Searches a name for many patterns in one pass. An invalid pattern matches nothing."""

    def __init__(self, patterns: Sequence[str]) -> None:
        numbers: dict[str, int] = {}
        # By the expression that an alternative needs: (its pattern, all that it needs, all that it excludes).
        self._alternatives: dict[int, list[tuple[int, set[int], set[int]]]] = {}
        for index, pattern in enumerate(patterns):
            with suppress(SettingInvalid):
                for terms in _translate(pattern):
                    found = {numbers.setdefault(each, len(numbers)): wanted for each, wanted in terms.items()}
                    needed = {number for number, wanted in found.items() if wanted}
                    if needed:
                        entry = index, needed, found.keys() - needed
                        self._alternatives.setdefault(max(needed), []).append(entry)
        self._search = _searcher(list(numbers))

    def matching(self, name: str) -> frozenset[int]:
        """Return the indexes of the patterns that are found in `name`."""
        found = set(self._search(name.encode(errors="replace")) or ())
        return frozenset(
            index
            for number in found
            for index, needed, excluded in self._alternatives.get(number, ())
            if needed <= found and found.isdisjoint(excluded)
        )


def _searcher(expressions: list[str]) -> Callable[[bytes], list[int] | None]:
    import re2

    try:
        combined = re2.Set.SearchSet(_options())
        for each in expressions:
            combined.Add(each)
        combined.Compile()
    except re2.error:  # they do not fit in one automaton
        compiled = list(map(_compile, expressions))
        return lambda name: [number for number, each in enumerate(compiled) if each.search(name)]
    search: Callable[[bytes], list[int] | None] = combined.Match
    return search


@lru_cache(maxsize=1_024)
def _translate(pattern: str) -> list[Alternative]:
    """Return alternatives of which one holds exactly if `pattern` is found. Raises SettingInvalid."""
    alternatives = [{pattern: True}]
    if re.search(r"\(\?<?[!=]", pattern):
        flags = "(?i)" if pattern.startswith("(?i)") else ""
        branches: list[list[str]] = [[]]
        for atom in _atoms(_WITHOUT.sub(r"^(?!.*(?:\1)).\2$", pattern.removeprefix(flags))):
            if atom == "|":
                branches.append([])
            else:
                branches[-1].append(atom)
        alternatives = [{flags + each: wanted for each, wanted in _terms(atoms).items()} for atoms in branches]
    for terms in alternatives:
        for each in terms:
            _compile(each)
    return alternatives


def _atoms(pattern: str) -> list[str]:
    """Split a pattern into characters, escapes, classes and outermost groups."""
    atoms: list[str] = []
    depth = 0
    for token in _TOKEN.findall(pattern):
        if depth > 0:
            atoms[-1] += token
        else:
            atoms.append(token)
        depth += (token == "(") - (token == ")")
    return atoms


def _terms(atoms: list[str]) -> Alternative:
    """Take out the lookaheads that follow `^` and literal text, and the lookbehinds before a final `$`."""
    terms: list[tuple[str, bool]] = []
    while atoms[-1:] == ["$"] and len(atoms) > 1 and atoms[-2].startswith(("(?<!", "(?<=")):
        group = atoms.pop(-2)
        terms.append((f"(?:{group[4:]}$", group[3] == "="))
    at = 1
    while atoms[:1] == ["^"] and at < len(atoms) and "".join(atoms[at + 1 : at + 2]) not in ("*", "+", "?", "{"):
        if atoms[at].startswith(("(?!", "(?=")):
            group = atoms.pop(at)
            terms.append((f"{''.join(atoms[:at])}(?:{group[3:]}", group[2] == "="))
        elif _LITERAL.fullmatch(atoms[at]):
            at += 1
        else:
            break
    terms.append(("".join(atoms), True))
    found = dict(terms)
    return found if all(found[each] == wanted for each, wanted in terms) else dict.fromkeys(found, False)


def _compile(expression: str) -> Any:
    import re2  # only clusters with policies need it

    try:
        return re2.compile(expression.encode(), _options())
    except (re2.error, UnicodeError) as error:
        reason = error.args[0].decode(errors="replace") if isinstance(error.args[0], bytes) else error
        raise SettingInvalid(
            f"pattern {expression!r:.100} is not a supported regular expression: {reason}; use RE2's syntax, "
            "with a lookahead only after ^ and literal text, and a lookbehind only before the final $"
        ) from None


def _options() -> Any:
    import re2

    options = re2.Options()
    options.log_errors = False
    return options
