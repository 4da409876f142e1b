import json
import random
from contextlib import suppress
from fnmatch import fnmatchcase

import pytest

from gateways.sqs.sns.filter_policy import OPERATORS, PolicyInvalid, compile_policy


def matches(policy, document):
    return compile_policy(json.dumps(policy)).matches(document)


@pytest.mark.parametrize(
    ("rule", "accepted", "refused"),
    [
        ("a", ["a", ["b", "a"]], ["A", [], {"a": "a"}]),
        (1, [1, 1.0], ["1", True]),
        (1.123451, [1.12345, 1.123449], [1.12346, 10**400]),
        ({"numeric": [">", 10**12]}, [10**12 + 1], [10**12]),
        (True, [True], [1, "true"]),
        (None, [None], ["", 0]),
        ({"prefix": "ab"}, ["ab", "abc"], ["cab", 1]),
        ({"suffix": ".png"}, ["a.png"], ["a.png.gz"]),
        ({"equals-ignore-case": "Ab"}, ["aB"], ["abc"]),
        ({"wildcard": "a*b*a"}, ["aba", "a-b-a"], ["a", "ab"]),
        ({"cidr": "10.0.0.0/24"}, ["10.0.0.255"], ["10.0.1.0", "::1", "x", 167772161]),
        ({"numeric": [">", 0, "<=", 5]}, [0.1, 5, [9, 3]], [0, 5.1, "3", True]),
        ({"anything-but": ["a", 1]}, ["b", 2, ["a", "b"]], ["a", 1.0, ["a"]]),
        ({"anything-but": {"prefix": "a"}}, ["ba"], ["ab"]),
        ({"exists": True}, ["", None], [{"nested": 1}]),
    ],
)
def test_operators(rule, accepted, refused):
    assert [value for value in accepted + refused if matches({"k": [rule]}, {"k": value})] == accepted
    assert not matches({"k": [rule]}, {"other": 1})


def test_exists_false_needs_another_key():
    policy = {"k": [{"exists": False}]}
    assert [matches(policy, each) for each in ({"other": 1}, {"k": 1}, {})] == [True, False, False]


@pytest.mark.parametrize("policy", [{"a.b.c": [1]}, {"a": {"b.c": [1]}}, {"a": {"b": {"c": [1]}}}])
def test_a_dot_in_a_key_equals_a_level_of_nesting(policy):
    accepted = [{"a.b.c": 1}, {"a.b": {"c": 1}}, {"a": [{"b.c": [2, 1]}]}, {"a.b.c": 2, "a": {"b": {"c": 1}}}]
    refused = [{"a.b": 1}, {"a.b.c.d": 1}, {"a.b.c": {"": 1}}, {"ab": {"c": 1}}, {"a": {"b": {"c": 2}}}]
    assert [each for each in accepted + refused if matches(policy, each)] == accepted


def test_keys_combine_with_and_and_or():
    policy = {"a": [1], "$or": [{"b": [2]}, {"c": {"d": [3]}}]}
    assert matches(policy, {"a": 1, "b": 2})
    assert matches(policy, {"a": 1, "c": [{"d": 4}, {"d": 3}]})
    assert not matches(policy, {"a": 1, "c": 3})
    assert not matches(policy, {"b": 2})


@pytest.mark.parametrize(
    ("policy", "reason"),
    [
        ([], "JSON object"),
        ({"a": "b"}, "object or an array"),
        ({"a": []}, "Empty arrays"),
        ({name: [1] for name in "abcdef"}, "5 keys"),
        ({"a": list(range(13)), "b": list(range(12))}, "too complex"),
        ({"a": [{"numeric": [">", 2, "<", 1]}]}, "Bottom"),
        ({"a": [{"numeric": []}]}, "Invalid member"),
        ({"a": [{"numeric": ["<", 2, ">", 1]}]}, "Too many elements"),
        ({"a": [{"numeric": [">", 1, "<"]}]}, "Value of < must be numeric"),
        ({"a": [{"regex": "."}]}, "regex"),
        ({"a": [{"cidr": "x"}]}, "CIDR"),
    ],
)
def test_invalid_policies(policy, reason):
    with pytest.raises(PolicyInvalid, match=reason):
        compile_policy(json.dumps(policy))


def test_wildcards_agree_with_fnmatch():
    rng = random.Random(1)
    for _ in range(2_000):
        pattern, text = "".join(rng.choices("ab*", k=3)), "".join(rng.choices("ab", k=rng.randrange(5)))
        assert matches({"k": [{"wildcard": pattern}]}, {"k": text}) == fnmatchcase(text, pattern)


def test_any_json_is_refused_or_matches_without_error():
    rng, words = random.Random(2), [*sorted(OPERATORS), "$or", "a", "<", ">"]

    def value(depth):
        kind = rng.randrange(3) if depth else 0
        if kind == 1:
            return [value(depth - 1) for _ in range(rng.randrange(3))]
        if kind == 2:
            return {rng.choice(words): value(depth - 1) for _ in range(rng.randrange(3))}
        return rng.choice([*words, 1, 1e300, 10**400, None, True])

    outcomes = set()
    for _ in range(5_000):
        with suppress(PolicyInvalid):
            outcomes.add(matches({"a": [value(3)]}, {"a": value(3)}))
    assert outcomes == {True, False}
