"""Queue batches group messages by priority and are otherwise unchanged."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.wire.batch import BatchBuilder, iterate
from plait.wire.batch.priority import PreparedHeaders, PriorityBatchBuilder, sort_priority
from plait.wire.headers.delivery import Delivery, read_delivery

PRIORITIES = st.lists(st.integers(0, 9), min_size=1, max_size=40)


def arranged(asked: list[Delivery], *, as_one: bool = True) -> tuple[list[bytes], list[int]]:
    """The values in the batch, which are the numbers in the order of adding; and the places that it names."""
    builder = PriorityBatchBuilder(BatchBuilder(1_000))
    for number, each in enumerate(asked):
        headers = each.headers()
        builder.append(b"%d" % number, None, PreparedHeaders(headers) if as_one else headers, 1_000 + number)
    assert builder.count == len(asked)
    records = list(iterate(builder.build()))
    assert [record.offset for record in records] == list(range(len(asked)))
    for record in records:
        number = int(record.value or b"")
        assert (list(record.headers), record.timestamp_ms) == (asked[number].headers(), 1_000 + number)
    places = list(range(len(asked))) if builder.indexes is None else builder.indexes
    return [record.value or b"" for record in records], places


@given(PRIORITIES, st.booleans())
def test_grouping_by_priority_is_stable(priorities: list[int], as_one: bool) -> None:
    values, places = arranged([Delivery(priority=priority) for priority in priorities], as_one=as_one)
    expected = sorted(range(len(priorities)), key=lambda number: priorities[number])
    assert values == [b"%d" % number for number in expected]
    assert [values[place] for place in places] == [b"%d" % number for number in range(len(priorities))]


@pytest.mark.parametrize("ordered", [Delivery(priority=2, group="a"), Delivery(dedup="a")])
def test_ordering_constraint_disables_grouping(ordered: Delivery) -> None:
    values, places = arranged([Delivery(priority=9), Delivery(), ordered, Delivery(priority=1)])
    assert (values, places) == ([b"0", b"1", b"2", b"3"], [0, 1, 2, 3])


def test_first_priority_header_wins() -> None:
    headers = [("plait.priority", b"1"), ("plait.priority", b"9")]
    assert read_delivery(headers) == Delivery(priority=1)
    assert sort_priority(headers) == 1


def test_a_timestamp_out_of_range_is_refused_and_nothing_was_added() -> None:
    builder = PriorityBatchBuilder(BatchBuilder(1_000))
    with pytest.raises(ValueError, match="timestamp"):
        builder.append(b"a", None, (), -2)
    assert builder.count == 0
