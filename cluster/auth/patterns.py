"""Permission patterns. A stored pattern has one rule per line, and a rule must match a whole name.

A rule is a glob, or a regular expression if it begins with "re:".
"""

from __future__ import annotations

import fnmatch
import re
from collections.abc import Sequence

from cluster.auth.users import check_pattern
from plait.wire.errors import BadRequest

REGEX_PREFIX = "re:"


def split_rules(pattern: str) -> list[str]:
    return pattern.split("\n") if pattern else []


def join_rules(rules: Sequence[str]) -> str:
    """Validate rules and return them as a pattern, without duplicates. Raises BadRequest."""
    for rule in rules:
        if not rule or not rule.isprintable():
            raise BadRequest(f"a pattern must be printable text, such as 'orders.*', got {rule!r:.100}")
        check_pattern(regex_of(rule))
    return "\n".join(dict.fromkeys(rules))


def compile_rules(pattern: str) -> list[re.Pattern[str]]:
    """Compile a pattern for `fullmatch`. A rule that this Python version rejects matches nothing."""
    compiled = []
    for rule in split_rules(pattern):
        try:
            compiled.append(re.compile(check_pattern(regex_of(rule))))
        except BadRequest:
            continue
    return compiled


def regex_of(rule: str) -> str:
    return rule.removeprefix(REGEX_PREFIX) if rule.startswith(REGEX_PREFIX) else fnmatch.translate(rule)
