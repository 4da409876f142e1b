"""Permission patterns. A stored pattern has one rule per line, and a rule must match a whole name.

A rule is a glob, or a regular expression if it begins with "re:".
"""

from __future__ import annotations

import fnmatch
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

from cluster.auth.users import PATTERN_CHARACTERS_MAX
from cluster.patterns.pattern import compile_pattern
from plait.wire.errors import BadRequest

REGEX_PREFIX = "re:"
NO_NAME = "re:^$"
"""A rule that makes its user a member of a namespace without a right on any name."""
_SEARCH = "re:.*(?:{}).*"
"""The rule for an expression of RabbitMQ, which is searched for in a name."""
_EVERYTHING = (".*", "^.*", "^.*$")
EVERY_NAME = ("*", *(form.format(each) for each in _EVERYTHING for form in ("re:{}", _SEARCH)))
_ANY_CHARACTER = "\0"
_ANY_TEXT = _ANY_CHARACTER * 256
"""Stands for a "*" in a sample name. Only another "*" matches it."""
_GLOB_PART = re.compile(r"\[([^!])\]|(.)", re.DOTALL)


class Rule(NamedTuple):
    text: str
    matches: Callable[[str], bool | None]
    """Returns None if that takes too much work."""


def split_rules(pattern: str) -> list[str]:
    return pattern.split("\n") if pattern else []


def join_rules(rules: Sequence[str]) -> str:
    """Validate rules and return them as a pattern, without duplicates. Raises BadRequest."""
    for rule in rules:
        if not rule or not rule.isprintable():
            raise BadRequest(f"a pattern must be printable text, such as 'orders.*', got {rule!r:.100}")
        _compile(rule)
    return "\n".join(dict.fromkeys(rules))


def compile_rules(pattern: str) -> list[Rule]:
    """Leave out the rules that this version rejects, and RabbitMQ's "^$", which grants nothing."""
    compiled = []
    for rule in split_rules(pattern):
        with suppress(BadRequest):
            compiled += [] if _searched(rule) == "^$" else [Rule(rule, _compile(rule))]
    return compiled


def sample_name(rule: str) -> str | None:
    """Return a name that only this glob and wider ones match. An expression or a character class has none."""
    if rule in EVERY_NAME:
        return _ANY_TEXT
    parts = _GLOB_PART.findall(rule)
    if rule.startswith(REGEX_PREFIX) or any(plain == "[" for _, plain in parts):
        return None
    wildcards = {"*": _ANY_TEXT, "?": _ANY_CHARACTER}
    return "".join(escaped or wildcards.get(plain, plain) for escaped, plain in parts)


def shortest_name(sample: str) -> str:
    """Return the sample name in which each `*` stands for no text."""
    return sample.replace(_ANY_TEXT, "")


def shown_name(sample: str) -> str:
    """Show a sample name with its wildcards."""
    return sample.replace(_ANY_TEXT, "*").replace(_ANY_CHARACTER, "?")


def rules_of(expression: str, as_given: bool) -> list[str]:
    """Convert an expression of RabbitMQ. Nodes below level 8 need it in its shortest form. Raises BadRequest."""
    if not expression or (expression == "^$" and not as_given):
        return []
    if expression in (_EVERYTHING[:1] if as_given else _EVERYTHING):
        return ["*"]
    _compile(REGEX_PREFIX + expression)
    return [_SEARCH.format(expression)]


def expression_of(rules: Sequence[str]) -> str:
    """Return one expression for RabbitMQ's API that is found in the names that `rules` match."""
    return "|".join(_searched(each) or f"^(?:{_regex_of(each)})$" for each in rules if each != NO_NAME)


def _searched(rule: str) -> str:
    before, _, after = _SEARCH.partition("{}")
    if rule.startswith(before) and rule.endswith(after):
        return rule[len(before) : -len(after)]
    return ".*" if rule == "*" else ""


def _regex_of(rule: str) -> str:
    return rule.removeprefix(REGEX_PREFIX) if rule.startswith(REGEX_PREFIX) else fnmatch.translate(rule)


def _compile(rule: str) -> Callable[[str], bool | None]:
    """Raises BadRequest. Never call this while applying a command: versions accept different expressions."""
    if len(rule) > PATTERN_CHARACTERS_MAX and rule.startswith(REGEX_PREFIX):
        raise BadRequest(f"a pattern has at most {PATTERN_CHARACTERS_MAX:,} characters; nothing was changed")
    if not rule.startswith(REGEX_PREFIX):  # the standard library translates globs so that they do not backtrack
        glob = re.compile(_regex_of(rule))
        return lambda name: glob.fullmatch(name) is not None
    try:
        whole = compile_pattern(_regex_of(rule), whole=True, is_python=True)
    except ValueError as error:
        problem = f"{_regex_of(rule)!r:.100} is not a valid regular expression: {error}"
        raise BadRequest(f"{problem}; nothing was changed") from None
    if expression := _searched(rule):
        with suppress(ValueError):
            search = compile_pattern(expression, is_python=True)  # the same, but faster
            return lambda name: (whole if "\n" in name else search).matches(name)
    return whole.matches
