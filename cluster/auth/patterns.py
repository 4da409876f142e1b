"""Permission patterns. A stored pattern has one rule per line, and a rule must match a whole name.

A rule is a glob, or a regular expression if it begins with "re:". A rule that cannot be compiled matches no name.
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
"""The template of the rule for a RabbitMQ expression, which may match anywhere in a name."""
EVERY_NAME = (
    "*",
    "re:.*",
    _SEARCH.format(".*"),
    "re:^.*",
    _SEARCH.format("^.*"),
    "re:^.*$",
    _SEARCH.format("^.*$"),
)
"""The usual ways to write a rule that matches every name."""
_ANY_CHARACTER = "\0"
_ANY_TEXT = _ANY_CHARACTER * 256
"""Stands for a "*" in a `sample_name`. A glob needs a "*" of its own to match this long run of NULs."""
_GLOB_PART = re.compile(r"\[([^!])\]|(.)", re.DOTALL)
"""Matches one character of a glob. The first group has it if it is escaped, as in "[*]", and else the second."""


class Rule(NamedTuple):
    text: str
    matches: Callable[[str], bool | None]
    """Tests a name. Returns None if the match would take too much work."""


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
    """Compile the rules of a stored pattern.

    Leave out the rules that this version rejects, and RabbitMQ's "^$", which grants nothing.
    """
    compiled = []
    for rule in split_rules(pattern):
        if _rabbitmq_expression(rule) == "^$":
            continue
        with suppress(BadRequest):
            compiled.append(Rule(rule, _compile(rule)))
    return compiled


def sample_name(rule: str) -> str | None:
    """Return a made-up name that only this glob and wider ones match.

    For "orders.*", it is "orders." followed by a long run of NULs. A rule that matches the sample therefore covers
    the whole glob. Returns None for a regular expression, and for a glob with a character class.
    """
    if rule in EVERY_NAME:
        return _ANY_TEXT
    parts = _GLOB_PART.findall(rule)
    if rule.startswith(REGEX_PREFIX) or any(plain == "[" for _, plain in parts):
        return None
    wildcards = {"*": _ANY_TEXT, "?": _ANY_CHARACTER}
    return "".join(escaped or wildcards.get(plain, plain) for escaped, plain in parts)


def shortest_name(sample: str) -> str:
    """Turn a result of `sample_name` into the glob's shortest match, such as "orders." for "orders.*"."""
    return sample.replace(_ANY_TEXT, "")


def shown_name(sample: str) -> str:
    """Show a sample name with its wildcards."""
    return sample.replace(_ANY_TEXT, "*").replace(_ANY_CHARACTER, "?")


def rules_of(expression: str) -> list[str]:
    """Convert a permission expression of RabbitMQ to rules. Raises BadRequest.

    The rule keeps the exact text, so that `expression_of` can return it.
    """
    if not expression:
        return []
    if expression == ".*":
        return ["*"]
    _compile(REGEX_PREFIX + expression)  # raises if it is invalid
    return [_SEARCH.format(expression)]


def expression_of(rules: Sequence[str]) -> str:
    """Convert rules to one RabbitMQ permission expression that covers the same names."""
    return "|".join(_rabbitmq_expression(rule) or f"^(?:{_regex_of(rule)})$" for rule in rules if rule != NO_NAME)


def _rabbitmq_expression(rule: str) -> str:
    """Return the RabbitMQ expression from which `rules_of` makes this rule, or "" if there is none."""
    before, _, after = _SEARCH.partition("{}")
    if rule.startswith(before) and rule.endswith(after):
        return rule[len(before) : -len(after)]
    return ".*" if rule == "*" else ""


def _regex_of(rule: str) -> str:
    return rule.removeprefix(REGEX_PREFIX) if rule.startswith(REGEX_PREFIX) else fnmatch.translate(rule)


def _compile(rule: str) -> Callable[[str], bool | None]:
    """Return a function that tests a name against a rule.

    Raises BadRequest. Never call this while applying a replicated command: versions of Plait accept different
    expressions, so their replicas would diverge.
    """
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
    # A RabbitMQ expression is stored as ".*(?:expression).*", which amounts to a search for the expression.
    if expression := _rabbitmq_expression(rule):
        with suppress(ValueError):
            search = compile_pattern(expression, is_python=True)
            # A search is faster. It gives the same result unless there is a line break, which ".*" cannot cross.
            return lambda name: whole.matches(name) if "\n" in name else search.matches(name)
    return whole.matches
