"""The reorder buffer releases items in the order they were sent."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from node.structures.reorder_buffer import BUFFERED_MAX, ReorderBuffer


@given(st.permutations(range(30)))
def test_items_are_released_in_order(places: list[int]) -> None:
    stream: ReorderBuffer[int] = ReorderBuffer()
    taken: list[int] = []
    stream.begin((1, 1))
    for place in places:
        assert stream.accepts((1, 1), place)
        taken += stream.push(place, place)
    assert taken == list(range(30))


def test_aborted_stream_accepts_nothing() -> None:
    stream: ReorderBuffer[str] = ReorderBuffer()
    stream.begin((1, 1))
    assert stream.push(1, "b") == []
    assert stream.abort() == ["b"], "buffered items are returned for rejection"
    assert not stream.accepts((1, 1), 0)


def test_new_stream_supersedes_the_old_one() -> None:
    stream: ReorderBuffer[str] = ReorderBuffer()
    stream.begin((1, 1))
    stream.push(1, "b")
    assert stream.begin((1, 2)) == ["b"]
    assert not stream.accepts((1, 1), 0)
    assert stream.begin((1, 1)) == []
    assert not stream.accepts((1, 1), 0)
    assert stream.push(0, "a") == ["a"]
    assert stream.begin((2, 1)) == [], "the sender restarted"
    assert stream.accepts((2, 1), 0)


def test_distant_and_duplicate_positions_are_rejected() -> None:
    stream: ReorderBuffer[str] = ReorderBuffer()
    stream.begin((1, 1))
    assert not stream.accepts((1, 1), BUFFERED_MAX)
    stream.push(0, "a")
    assert not stream.accepts((1, 1), 0)
