"""Filter matching against a reference implementation, and limits on patterns."""

from __future__ import annotations

from itertools import pairwise

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from plait.wire.batch import BatchBuilder, decompress_body, iterate, read_header
from plait.wire.batch.records import Record
from plait.wire.errors import SettingInvalid
from plait.wire.filters import HEADERS_MAX, PATTERN_BYTES_MAX, Filter, Matcher, Pattern, filter_from

WORDS = st.sampled_from(["a", "b", "", "ab"])


def like(pattern: list[str], words: list[str]) -> bool:
    """What the wildcards mean, word by word."""
    if not pattern:
        return not words
    if pattern[0] == "#":
        return any(like(pattern[1:], words[at:]) for at in range(len(words) + 1))
    return bool(words) and pattern[0] in ("*", words[0]) and like(pattern[1:], words[1:])


@given(
    st.lists(st.one_of(WORDS, st.sampled_from(["*", "#"])), min_size=1, max_size=7),
    st.lists(WORDS, min_size=1, max_size=7),
)
@example([""], [""])
def test_pattern_matching_agrees_with_reference(pattern: list[str], words: list[str]) -> None:
    text, wanted = ".".join(words), ".".join(pattern)
    assert Pattern(wanted).matches(text.encode()) == like(pattern if wanted else [], words if text else [])


@pytest.mark.parametrize(
    ("pattern", "text", "is_like"),
    [
        ("orders.*.eu", "orders.new.eu", True),
        ("orders.*.eu", "orders.eu", False),
        ("orders.#", "orders", True),
        ("orders.#", "orders.new.eu", True),
        ("#", "", True),
        ("*", "", False),
        ("#.eu", "eu", True),
        ("orders", "orders", True),
        ("orders", "orders.new", False),
        ("#.#.a.#.#", "b.a", True),
    ],
)
def test_the_wildcards_are_those_of_amqp(pattern: str, text: str, is_like: bool) -> None:
    assert Pattern(pattern).matches(text.encode()) is is_like


def test_text_may_be_longer_than_any_pattern() -> None:
    text = b"a." * PATTERN_BYTES_MAX + b"z"
    assert all(Pattern(pattern).matches(text) for pattern in ("#", "a.#", "#.z"))
    assert not Pattern("#.y").matches(text)


def record(key: bytes | None, **headers: bytes) -> Record:
    builder = BatchBuilder(0)
    builder.append(b"value", key, list(headers.items()))
    (found,) = iterate(builder.build())
    return found


def test_all_headers_must_match_and_the_pattern_is_about_the_key_or_a_header() -> None:
    wanted = Matcher(Filter({"region": "eu", "kind": b"new"}, pattern="orders.*"))
    assert wanted.matches(record(b"orders.7", region=b"eu", kind=b"new", more=b"x"))
    assert not wanted.matches(record(b"orders.7", region=b"eu"))
    assert not wanted.matches(record(b"orders.7", region=b"eu", kind=b"newer"))
    assert not wanted.matches(record(b"orders", region=b"eu", kind=b"new"))
    assert not wanted.matches(record(None, region=b"eu", kind=b"new"))
    routed = Matcher(Filter(pattern="orders.*", header="route"))
    assert routed.matches(record(None, route=b"orders.7"))
    assert not routed.matches(record(b"orders.7"))


@given(st.lists(st.dictionaries(st.sampled_from("ab"), st.sampled_from([b"", b"a", b"b\x02b"])), max_size=4))
def test_prefilter_never_skips_a_matching_batch(headers: list[dict[str, bytes]]) -> None:
    builder = BatchBuilder(0)
    for each in [{}, *headers]:
        builder.append(b"value", None, list(each.items()))
    batch = builder.build()
    wanted = Matcher(Filter({"a": b"b\x02b"}))
    matching = any(wanted.matches(found) for found in iterate(batch))
    assert matching == any(each.get("a") == b"b\x02b" for each in headers)
    assert wanted.may_match(bytes(decompress_body(batch, read_header(batch)))) or not matching


def test_filters_round_trip_as_plain_values() -> None:
    filters = [Filter({"a": "b"}), Filter({"b": b"1", "a": b"2"}, pattern="x.#", header="h"), Filter(pattern="#")]
    for each in filters:
        assert filter_from(each.plain()) == each
    assert all(one != other for one, other in pairwise(filters))
    assert repr(filters[1]) == "a=2, b=1 and h like x.#"


@pytest.mark.parametrize(
    "plain",
    [
        {},
        [],
        {"pattern": ""},
        {"pattern": "x" * (PATTERN_BYTES_MAX + 1)},
        {"header": "h"},
        {"headers": [["h", "v"]], "header": "h"},
        {"headers": [[5, "v"]]},
        {"headers": [["h", None]]},
        {"headers": [["", "v"]]},
        {"headers": [[str(each), "v"] for each in range(HEADERS_MAX + 1)]},
        {"regex": ".*"},
    ],
)
def test_invalid_filter_is_rejected(plain: object) -> None:
    with pytest.raises(SettingInvalid):
        filter_from(plain)
