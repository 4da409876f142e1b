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
    key: str
    """The nested keys, joined with dots."""
    depth: int
    tests: list[Test]


class FilterPolicy(NamedTuple):
    alternatives: list[list[Condition]]
    """A message matches if it meets every condition of one alternative."""

    @property
    def is_nested(self) -> bool:
        return any(depth > 1 for each in self.alternatives for _, depth, _ in each)

    def matches(self, document: dict[str, Any]) -> bool:
        """An empty document matches nothing, not even `exists: false`."""
        return bool(document) and any(
            all(any(test(value) for value in _values(document, key) for test in tests) for key, _, tests in each)
            for each in self.alternatives
        )


@lru_cache(maxsize=1_024)
def compile_policy(text: str) -> FilterPolicy | None:
    """Return None for an empty policy, which accepts every message. Raises PolicyInvalid."""
    try:
        policy = msgspec.json.decode(text or "{}")
    except (ValueError, RecursionError) as error:
        raise PolicyInvalid(f"failed to parse JSON. {error}") from None
    if not isinstance(policy, dict):
        raise PolicyInvalid("Filter policy must be a JSON object")
    if not policy:
        return None
    alternatives = _alternatives(policy, (), 0)
    if any(len(each) > KEYS_MAX for each in alternatives):
        raise PolicyInvalid(f"Filter policy can not have more than {KEYS_MAX} keys")
    _check_combinations(sum(prod(depth * len(tests) for _, depth, tests in each) for each in alternatives))
    return FilterPolicy(alternatives)


def _values(document: dict[str, Any], key: str) -> list[Any]:
    """Return the scalars at a key, looking into arrays, or [ABSENT].

    A dot is the same as a level of nesting, so `a.b` finds both {"a": {"b": 1}} and {"a.b": 1}.
    """
    found = []
    last_dot = key.rfind(".")
    waiting: list[tuple[Any, int]] = [(document, 0)]  # each with the index of the part of the key that is left
    while waiting:
        value, start = waiting.pop()
        if isinstance(value, list):
            waiting += [(each, start) for each in value]
        elif not isinstance(value, dict):
            if start > len(key):
                found.append(value)
        elif start <= len(key):
            if key[start:] in value:
                waiting.append((value[key[start:]], len(key) + 1))
            for name in value if start <= last_dot else ():
                if key.startswith(name + ".", start):
                    waiting.append((value[name], start + len(name) + 1))
    return found or [ABSENT]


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
            choices = [[Condition(".".join((*path, name)), len(path) + 1, [_test(each) for each in rule])]]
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
    """Compile [SIGN, NUMBER], or a range of two such pairs."""
    if not isinstance(operand, list):
        raise PolicyInvalid("Value of numeric must be an array.")
    sign = operand[0] if operand else None
    if not isinstance(sign, str):
        raise PolicyInvalid(f"Invalid member in numeric match: {sign if operand else ']'!s:.20}")
    if sign not in COMPARISONS:
        raise PolicyInvalid(f"Unrecognized numeric range operator: {sign:.20}")
    limits = [_limit(*operand[:2])]
    if len(operand) > 2:
        if sign[0] != ">":
            raise PolicyInvalid("Too many elements in numeric expression")
        if operand[2] not in ("<", "<="):
            problem = "numeric range operator" if isinstance(operand[2], str) else "value in numeric range"
            raise PolicyInvalid(f"Bad {problem}: {operand[2]!s:.20}")
        limits.append(_limit(*operand[2:4]))
        if operand[1] >= operand[3]:
            raise PolicyInvalid("Bottom must be less than top")
        if len(operand) > 4:
            raise PolicyInvalid("Too many terms in numeric range expression")
    return lambda value: _is_number(value) and all(test(round(value, DECIMALS), limit) for test, limit in limits)


def _limit(sign: str, bound: Any = None) -> tuple[Callable[[Any, Any], bool], float]:
    if not _is_number(bound):
        raise PolicyInvalid(f"Value of {'equals' if sign == '=' else sign} must be numeric")
    return COMPARISONS[sign], round(bound, DECIMALS)


def _excluded(operand: Any) -> list[Test]:
    name = ""
    if isinstance(operand, dict):
        if len(operand) != 1 or "cidr" in operand:
            raise PolicyInvalid("anything-but takes one of prefix, suffix, wildcard and equals-ignore-case")
        [(name, operand)] = operand.items()
        if name not in TEXT_TESTS:
            raise PolicyInvalid(f"Unsupported anything-but pattern: {name:.100}")
    values = operand if isinstance(operand, list) else [operand]
    if not values or not (name or all(isinstance(each, str) or _is_number(each) for each in values)):
        raise PolicyInvalid("Value of anything-but must be a string, a number or a non-empty array of them")
    return [_text_test(name, each) if name else _equals(each) for each in values]


def _text_test(name: str, operand: Any) -> Test:
    if name not in TEXT_TESTS:
        raise PolicyInvalid(f"Unrecognized match type {name:.100}")
    if not isinstance(operand, str):
        name = "prefix" if name == "cidr" else name  # AWS's wording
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
    if block.count("/") != 1:
        raise PolicyInvalid("Malformed CIDR, one '/' required")
    address, bits = block.split("/")
    if not bits.isdecimal():
        raise PolicyInvalid("Malformed CIDR, mask bits must be an integer")
    try:
        network = ip_network(block, strict=False)
    except ValueError:
        raise PolicyInvalid(f"Nonstandard IP address: {address:.100}") from None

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
