"""Patterns mean what they mean in RE2, or for permissions in Python, however they are matched."""

import re
from contextlib import suppress
from itertools import product
from unittest.mock import Mock

import pytest
import re2
from hypothesis import assume, example, given, settings
from hypothesis import strategies as st

from cluster.auth.patterns import compile_rules, expression_of, rules_of
from cluster.patterns.backtracking import Backtracking
from cluster.patterns.pattern import Pattern
from cluster.patterns.positions import Positions
from cluster.policies.patterns import PatternSet

WORDS = r"""
(?i) (?-i) (?s) (?i: (?: (?P<n> (?= (?x) {2} {1,} {0,2} {,2} {01} {1001} {2,1} [^ [:alpha:] [:^digit:] && --
\d \D \w \W \s \S \b \A \z \Z \Q \E \. \< \_ \x61 \x{e9} \141 \0 \1 \n \pL \p{Lu} \p{^Lu} \P{Greek}
"""
PIECES = [*"aAb1é.-_ ^$|()[]{}*+?,:&~#<\\", *WORDS.split()]
ODDITIES = re.compile(r"(\(\?-?[is]\)|\\Q\\E)[*+?{]|-\[:")
"""RE2 accepts a repetition after flags or an empty quote, and a range that ends inside a named class."""
NAMES = ["".join(each) for size in range(3) for each in product("aAb1é.-_ {[&<\n", repeat=size)]
OPTIONS = re2.Options()
OPTIONS.log_errors = False


@settings(max_examples=1_000)
@given(st.lists(st.sampled_from(PIECES), max_size=6).map("".join))
@example(r"\55")
@example(r"\Qa.\E*[]a-]|[a&&b]")
def test_an_expression_matches_the_same_names_as_in_re2(pattern):
    assume(not ODDITIES.search(pattern))
    try:
        expected = re2.compile(pattern, OPTIONS)
    except re2.error:
        with suppress(ValueError):  # PCRE's syntax has more, but no other exception may occur
            Pattern(pattern)
        return
    assert_same(pattern, expected)
    assert [*filter(PatternSet([pattern]).matching, NAMES)] == [*filter(expected.search, NAMES)]


def assert_same(pattern, expected, names=NAMES, **options):
    for whole, oracle in ((False, expected.search), (True, expected.fullmatch)):
        compiled, wanted = Pattern(pattern, whole=whole, **options), [*filter(oracle, names)]
        assert [*filter(compiled.matches, names)] == wanted
        if not compiled.structure.needs_backtracking:
            some, root = wanted[:5] + names[::9], compiled.structure.root
            assert [each for each in some if Positions(each).matches(root, whole)] == [*filter(oracle, some)]


FORMS = ["{}{}", "{}|{}", "({})*{}", "({}){{,2}}{}", "{}(?:{})+?", "{}(?={})", "(?!{}){}", "(?i:{}){}", "(?>{}){}"]
NESTED = st.recursive(
    st.sampled_from([*"aA.^$é", "", r"\w", r"\b", "[^a]", "(?<=a)", "(?<!a.)", "a{e}", "(?x: a #(\n)"]),
    lambda inner: st.builds(str.format, st.sampled_from(FORMS), inner, inner),
    max_leaves=6,
)


@settings(max_examples=500)
@given(NESTED)
@example(r"(?P<n>.)(?P=n)(a)?(?(2)\1|\u00e9)")
def test_a_permission_matches_the_same_names_as_in_python(pattern):
    names = ["".join(each) for size in range(4) for each in product("aé.\n", repeat=size)]
    assert_same(pattern, re.compile(pattern), names, is_python=True)


@pytest.mark.parametrize(
    "pattern", ["((a{100}){100}){100}", "(?x)(a{999}) (?#){999}", "(" * 400, "(a" * 20 + ")+" * 20, "(?R)"]
)
def test_a_pattern_that_would_exhaust_memory_is_refused(pattern):
    with pytest.raises(ValueError, match=r"complex|deeply|not supported"):
        Pattern(pattern)


@pytest.mark.parametrize("start", [r"(\w+\.?)+", "(a|aa)+", ".*a" * 20, "(?=(a|aa)+)(a*)*"])
def test_a_pattern_that_would_backtrack_for_hours_gets_its_exact_result(start):
    assert Pattern(f"^{start}$").matches("a" * 200 + "-") is False
    assert Pattern(f"^{start}$|-").matches("a" * 200 + "-") is True


@pytest.mark.parametrize("pattern", [r"(a|aa)+\1", "(" + "b?" * 100 + "a)*"])
def test_a_match_that_reaches_the_bound_is_undecided(pattern):
    assert Pattern(pattern, whole=True).matches("a" * 200 + "-") is None


@pytest.mark.parametrize(
    ("expression", "allowed"),
    [
        ("^t-[[:digit:]]+$", ["t-7"]),
        ("^(?![[:upper:]]).*", ["t-7"]),
        ("(?i)^pay", ["Pay"]),
        ("^$", []),
        (r"^(?<n>x?)\k<n>P", ["Pay"]),
        ("", []),
    ],
)
def test_a_permission_of_rabbitmq_keeps_its_text_and_its_meaning(expression, allowed):
    rules = rules_of(expression)
    assert expression_of(rules) == expression
    assert [
        name for each in compile_rules("".join(rules)) for name in ("t-7", "Pay") if each.matches(name)
    ] == allowed


BACKTRACKING_FORMS = [*FORMS, "(?:{})*+{}", "(?:{}){{2,3}}?{}", "(?<={}){}", "(?<!{}){}", "(?(1)(?:{})|(?:{}))"]
BACKTRACKING = st.recursive(
    st.sampled_from([*"aA.^$", r"\b", r"\1", "(?P=n)", "a*", ".+?", "(?(n)a)"]),
    lambda inner: st.builds(str.format, st.sampled_from(BACKTRACKING_FORMS), inner, inner),
    max_leaves=4,
)


@settings(max_examples=200)
@given(BACKTRACKING, st.booleans())
@example(r"(?i:\1)(?<=\2(.))", True)
def test_counted_backtracking_agrees_with_the_library(rest, whole):
    pattern = Pattern(f"(?P<n>a|..)?{rest}", whole=whole, is_python=True)
    for name in ("".join(each) for size in range(4) for each in product("aA.", repeat=size)):
        assert Backtracking(pattern.structure, name).matches(whole) == bool(pattern._run(name)), name


def test_a_busy_machine_changes_no_result():
    pattern = Pattern(r"(\w+)\.(\w+)\.(\w+)\..*\.\1", whole=True, is_python=True)
    pattern._run = Mock(side_effect=TimeoutError)
    start = "shop.orders.created." + "x" * 200
    assert [pattern.matches(f"{start}.{end}") for end in ("shop", "bank")] == [True, False]
