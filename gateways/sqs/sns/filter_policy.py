"""SNS filter policies: compile one to a predicate over a message's attributes or JSON body."""

from __future__ import annotations

import operator
from collections.abc import Callable
from functools import lru_cache
from ipaddress import ip_address, ip_network
from math import prod
from typing import Any, NamedTuple

import msgspec

KEYS_MAX = 5
COMBINATIONS_MAX = 150
LEVELS_MAX = 20
"""Maximum nesting of keys and `$or`."""
NUMBER_MAX = 10**9
DECIMALS = 5
"""SNS compares numbers to this many digits after the decimal point."""
WILDCARDS_MAX = 3
"""Maximum `*` in one pattern."""
COMPARISONS = {"=": operator.eq, "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}

Test = Callable[[Any], bool]
"""Whether one JSON scalar, or ABSENT, matches."""
ABSENT = object()


class PolicyInvalid(ValueError):
    pass


class Condition(NamedTuple):
    path: tuple[str, ...]
    tests: list[Test]


class FilterPolicy(NamedTuple):
    alternatives: list[list[Condition]]
    """A message matches if it meets every condition of one alternative."""

    def matches(self, document: dict[str, Any]) -> bool:
        """An empty document matches nothing, not even `exists: false`."""
        return bool(document) and any(
            all(any(test(value) for value in _values(document, path) for test in tests) for path, tests in each)
            for each in self.alternatives
        )


@lru_cache(maxsize=1_024)
def compile_policy(text: str, allows_nesting: bool) -> FilterPolicy | None:
    """Return None for an empty policy, which accepts every message. Raises PolicyInvalid."""
    try:
        policy = msgspec.json.decode(text or "{}")
    except (ValueError, RecursionError) as error:
        raise PolicyInvalid(f"failed to parse JSON: {error}") from None
    if not isinstance(policy, dict):
        raise PolicyInvalid("Filter policy must be a JSON object")
    if not policy:
        return None
    alternatives = _alternatives(policy, (), 0)
    if not allows_nesting and any(len(path) > 1 for each in alternatives for path, _ in each):
        raise PolicyInvalid("Filter policy scope MessageAttributes does not support nested filter policy")
    if any(len(each) > KEYS_MAX for each in alternatives):
        raise PolicyInvalid(f"Filter policy can not have more than {KEYS_MAX} keys")
    _check_combinations(sum(prod(len(path) * len(tests) for path, tests in each) for each in alternatives))
    return FilterPolicy(alternatives)


def _values(document: dict[str, Any], path: tuple[str, ...]) -> list[Any]:
    """Return the scalars at a path, looking into arrays, or [ABSENT]."""
    found: list[Any] = [document]
    for name in path:
        members = [each[name] for each in found if isinstance(each, dict) and name in each]
        found = []
        while members:
            member = members.pop()
            if isinstance(member, list):
                members += member
            else:
                found.append(member)
    return [each for each in found if not isinstance(each, dict)] or [ABSENT]


def _alternatives(policy: dict[str, Any], path: tuple[str, ...], level: int) -> list[list[Condition]]:
    if level > LEVELS_MAX:
        raise PolicyInvalid(f"Filter policy has more than {LEVELS_MAX} levels")
    if not policy:
        raise PolicyInvalid("Empty objects are not allowed")
    alternatives: list[list[Condition]] = [[]]
    for name, rule in policy.items():
        if name == "$or" and _is_disjunction(rule):
            choices = [each for branch in rule for each in _alternatives(branch, path, level + 1)]
        elif isinstance(rule, dict):
            choices = _alternatives(rule, (*path, name), level + 1)
        elif not isinstance(rule, list):
            raise PolicyInvalid(f'"{name:.100}" must be an object or an array')
        elif not rule:
            raise PolicyInvalid("Empty arrays are not allowed")
        else:
            choices = [[Condition((*path, name), [_test(each) for each in rule])]]
        _check_combinations(len(alternatives) * len(choices))
        alternatives = [[*before, *choice] for before in alternatives for choice in choices]
    return alternatives


def _is_disjunction(rule: Any) -> bool:
    """Otherwise `$or` is an ordinary key."""
    return (
        isinstance(rule, list)
        and len(rule) > 1
        and all(isinstance(branch, dict) and OPERATORS.isdisjoint(branch) for branch in rule)
    )


def _check_combinations(count: int) -> None:
    if count > COMBINATIONS_MAX:
        raise PolicyInvalid("Filter policy is too complex")


def _test(rule: Any) -> Test:
    if isinstance(rule, list):
        raise PolicyInvalid("Match value must be String, number, true, false, or null")
    if not isinstance(rule, dict):
        return _equals(rule)
    if len(rule) != 1:
        raise PolicyInvalid("Only one key allowed in match expression")
    [(name, operand)] = rule.items()
    if name == "exists":
        if not isinstance(operand, bool):
            raise PolicyInvalid("exists match pattern must be either true or false.")
        return lambda value: (value is not ABSENT) == operand
    if name == "numeric":
        return _numeric(operand)
    if name == "anything-but":
        excluded = _excluded(operand)
        return lambda value: value is not ABSENT and not any(test(value) for test in excluded)
    return _text_test(name, operand)


def _is_number(value: Any) -> bool:
    return type(value) in (int, float)


def _equals(expected: Any) -> Test:
    if _is_number(expected):
        return _numeric(["=", expected])
    return lambda value: type(value) is type(expected) and value == expected


def _numeric(operand: Any) -> Test:
    if not isinstance(operand, list) or len(operand) not in (2, 4):
        raise PolicyInvalid("Value of numeric must be an array of one or two operators, each with a number")
    bounds = list(zip(operand[::2], operand[1::2], strict=True))
    for sign, bound in bounds:
        if not isinstance(sign, str) or sign not in COMPARISONS:
            raise PolicyInvalid(f"Unrecognized numeric range operator: {sign!s:.20}")
        if not _is_number(bound) or abs(bound) > NUMBER_MAX:
            raise PolicyInvalid(f"Value of {sign} must be numeric, from -{NUMBER_MAX} to {NUMBER_MAX}")
    if len(bounds) == 2:
        if operand[0][0] != ">" or operand[2][0] != "<":
            raise PolicyInvalid("Bad numeric range: give the bottom with > or >=, then the top with < or <=")
        if operand[1] >= operand[3]:
            raise PolicyInvalid("Bottom must be less than top")
    limits = [(COMPARISONS[sign], round(bound, DECIMALS)) for sign, bound in bounds]
    return lambda value: _is_number(value) and all(test(round(value, DECIMALS), limit) for test, limit in limits)


def _excluded(operand: Any) -> list[Test]:
    name = ""
    if isinstance(operand, dict):
        if len(operand) != 1 or "cidr" in operand:
            raise PolicyInvalid("anything-but takes one of prefix, suffix, wildcard and equals-ignore-case")
        [(name, operand)] = operand.items()
        if name not in TEXT_TESTS:
            raise PolicyInvalid(f"Unsupported anything-but pattern: {name:.100}")
    values = operand if isinstance(operand, list) else [operand]
    if not values or not all(isinstance(each, str) or _is_number(each) for each in values):
        raise PolicyInvalid("Value of anything-but must be a string, a number or a non-empty array of them")
    return [_text_test(name, each) if name else _equals(each) for each in values]


def _text_test(name: str, operand: Any) -> Test:
    if name not in TEXT_TESTS:
        raise PolicyInvalid(f"Unrecognized match type {name:.100}")
    if not isinstance(operand, str):
        raise PolicyInvalid(f"{name} match pattern must be a string")
    test = TEXT_TESTS[name](operand)
    return lambda value: isinstance(value, str) and test(value)


def _wildcard(pattern: str) -> Test:
    """Match without backtracking, so that no pattern is slow."""
    if pattern.count("*") > WILDCARDS_MAX:
        raise PolicyInvalid(f"A wildcard pattern has at most {WILDCARDS_MAX} wildcards")
    if "*" not in pattern:
        return _equals(pattern)
    first, *middle, last = pattern.split("*")

    def test(value: str) -> bool:
        start = len(first)
        for part in middle:
            if (found := value.find(part, start)) < 0:
                return False
            start = found + len(part)
        return value.startswith(first) and value.endswith(last, start)

    return test


def _cidr(block: str) -> Test:
    try:
        network = ip_network(block, strict=False)
    except ValueError:
        raise PolicyInvalid(f"Malformed CIDR {block:.100}: use a form such as 10.0.0.0/24") from None

    def test(value: str) -> bool:
        try:
            return ip_address(value) in network
        except ValueError:
            return False

    return test


TEXT_TESTS: dict[str, Callable[[str], Test]] = {
    "prefix": lambda prefix: lambda value: value.startswith(prefix),
    "suffix": lambda suffix: lambda value: value.endswith(suffix),
    "equals-ignore-case": lambda text: lambda value: value.lower() == text.lower(),
    "wildcard": _wildcard,
    "cidr": _cidr,
}
OPERATORS = frozenset((*TEXT_TESTS, "exists", "numeric", "anything-but"))
