"""Searches names for policy patterns in linear time, with the same result on every replica.

RE2's syntax has no lookaround. One at a fixed position is the same as a second search, so those are translated.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple

from cluster.policies.regex import TOKEN, Regex, compile_regex
from plait.wire.errors import SettingInvalid

PATTERN_CHARACTERS_MAX = 1_000
INSTRUCTIONS_MAX = 5_000
"""Maximum size of a compiled pattern, which bounds the time per character of a name."""
COMPILED_MAX = 4_096
"""Expressions that stay compiled, because each change of a policy builds a new set."""

Alternative = dict[str, bool]
"""RE2 expressions, and whether each must be found in the name or must not."""

_LITERAL = re.compile(r"\\[^A-Za-z0-9]|[^\\^$*+?{}()\[|]")
_FLAGS = re.compile(r"\(\?[\w-]*\)")
_WITHOUT = re.compile(r"\^\((?:\?:)?\(\?!(.*)\)\.\)([*+])\$")
"""The idiom `^((?!word).)*$`."""


class _Compiled(NamedTuple):
    regex: Regex
    required_text: str


def check_pattern(pattern: str) -> None:
    """Raises SettingInvalid."""
    if len(pattern) > PATTERN_CHARACTERS_MAX:
        raise SettingInvalid(f"a policy's pattern has at most {PATTERN_CHARACTERS_MAX:,} characters")
    _translate(pattern)


class PatternSet:
    """Searches a name for many patterns. An invalid pattern matches nothing."""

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
        self._by_text: dict[str, list[tuple[int, Callable[[str], bool]]]] = {}
        for expression, number in numbers.items():
            regex, text = _compile(expression)
            self._by_text.setdefault(text, []).append((number, regex.matches))

    def matching(self, name: str) -> frozenset[int]:
        """Return the indexes of the patterns that are found in `name`."""
        name = name.encode(errors="replace").decode()
        possible = filter(name.__contains__, self._by_text)
        found = {number for text in possible for number, matches in self._by_text[text] if matches(name)}
        return frozenset(
            index
            for number in found
            for index, needed, excluded in self._alternatives.get(number, ())
            if needed <= found and found.isdisjoint(excluded)
        )


@lru_cache(maxsize=COMPILED_MAX)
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
    if sum(_compile(each).regex.size for terms in alternatives for each in terms) > INSTRUCTIONS_MAX:
        raise _too_complex(pattern)
    return alternatives


def _atoms(pattern: str) -> list[str]:
    """Split a pattern into characters, escapes, classes and outermost groups."""
    atoms: list[str] = []
    depth = 0
    for token in TOKEN.findall(pattern):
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
    while atoms[:1] == ["^"] and at < len(atoms) and not _is_repeated(atoms, at):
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


@lru_cache(maxsize=COMPILED_MAX)
def _compile(expression: str) -> _Compiled:
    """Raises SettingInvalid."""
    try:
        regex = compile_regex(expression, INSTRUCTIONS_MAX)
    except OverflowError:
        raise _too_complex(expression) from None
    except ValueError as error:
        raise SettingInvalid(
            f"pattern {expression!r:.100} is not a supported regular expression: {error}; use RE2's syntax, "
            "with a lookahead only after ^ and literal text, and a lookbehind only before the final $"
        ) from None
    return _Compiled(regex, _required_text(expression))


def _too_complex(pattern: str) -> SettingInvalid:
    return SettingInvalid(f"pattern {pattern!r:.100} is too complex; use fewer or smaller repetitions")


def _required_text(expression: str) -> str:
    """Return text that every match contains. Looking for it is much faster than a search."""
    atoms = _atoms(expression)
    if any(atom == "|" or _FLAGS.fullmatch(atom) or atom.startswith(r"\Q") for atom in atoms):
        return ""
    runs = [""]
    for at, atom in enumerate(atoms):
        if atom != "." and _LITERAL.fullmatch(atom) and not _is_repeated(atoms, at):
            runs[-1] += atom[-1]
        else:
            runs.append("")
    return max(runs, key=len)


def _is_repeated(atoms: list[str], at: int) -> bool:
    return "".join(atoms[at + 1 : at + 2]).startswith(("*", "+", "?", "{"))
