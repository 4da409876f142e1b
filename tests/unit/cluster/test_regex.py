"""Regular expressions mean what they mean in RE2."""

import re
from itertools import product

import pytest
import re2
from hypothesis import assume, example, given, settings
from hypothesis import strategies as st

from cluster.policies.patterns import PatternSet
from cluster.policies.regex import compile_regex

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
@example(r"\Qa.\E*[]a-]|[a&&b]")
def test_an_expression_matches_the_same_names_as_in_re2(pattern):
    assume(not ODDITIES.search(pattern))
    try:
        expected = re2.compile(pattern, OPTIONS)
    except re2.error:
        with pytest.raises(ValueError, match=r"\w"):
            compile_regex(pattern, 10**6)
        return
    found, whole = (compile_regex(pattern, 10**6, whole=each).matches for each in (False, True))
    assert [*filter(found, NAMES)] == [*filter(expected.search, NAMES)]
    if "(?=" not in pattern and r"\p" not in pattern.lower():  # without lookaround, and small enough for a policy
        assert [*filter(PatternSet([pattern]).matching, NAMES)] == [*filter(found, NAMES)]
    assert [*filter(whole, NAMES)] == [*filter(expected.fullmatch, NAMES)]


def test_the_size_counts_nested_repetitions():
    with pytest.raises(OverflowError):
        compile_regex("((a{100}){100}){100}", 10**6)
