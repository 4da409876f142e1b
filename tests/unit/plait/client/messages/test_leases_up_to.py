"""Cumulative settlement covers exactly the partition's earlier unsettled deliveries."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.client.messages.leases import LeaseTracker
from plait.wire.errors import LeaseLost


def test_cumulative_ack_covers_only_its_partition() -> None:
    book = LeaseTracker(lambda: None)
    book.grant(0, 1, 0, 4, 1, 0.0)
    other = book.grant(1, 2, 0, 3, 1, 0.0)
    second = book.grant(0, 3, 10, 5, 1, 0.0)
    later = book.grant(0, 4, 4, 2, 1, 0.0)
    book.settle_up_to(second, 12, "ack")
    [settling] = book.collect()
    assert settling.frames() == [[[1, 0, 3], [3, 10, 12]]]
    assert (other.open_records, second.open_records, later.open_records, book.open_records) == (3, 2, 2, 7)


def test_cumulative_ack_skips_requeued_messages() -> None:
    book = LeaseTracker(lambda: None)
    lease = book.grant(0, 1, 0, 20, 1, 0.0)
    book.settle_soon(lease, 1, "return")
    book.settle_up_to_soon(lease, 3, "ack")
    book.settle_soon(lease, 5, "return")
    book.settle_up_to_soon(lease, 6, "ack")
    said = {settling.action: settling.frames() for settling in book.collect()}
    assert said == {"return": [[[1, 1, 1], [1, 5, 5]]], "ack": [[[1, 0, 0], [1, 2, 4], [1, 6, 6]]]}


async def test_cumulatively_settled_message_needs_no_separate_ack() -> None:
    book = LeaseTracker(lambda: None)
    lease, later = book.grant(0, 1, 0, 4, 1, 0.0), book.grant(0, 2, 4, 4, 1, 0.0)
    book.settle_up_to(lease, 3, "ack")
    book.collect()
    await book.settle(lease, 1, "ack").confirmed(1)
    settling, settled = book.settle_up_to(lease, 0, "ack")
    await settling.confirmed_all(settled)
    assert (book.collect(), later.open_records) == ([], 4)


async def test_cumulative_ack_reports_a_lost_lease() -> None:
    book = LeaseTracker(lambda: None)
    lease = book.grant(0, 1, 0, 4, 1, 0.0)
    settling, settled = book.settle_up_to(lease, 2, "ack")
    book.collect()
    settling.frames()
    settling.on_response([(1, 1), (7, 9)])
    with pytest.raises(LeaseLost, match="offset 1 "):
        await settling.confirmed_all(settled)
    book.forget()
    settling, settled = book.settle_up_to(lease, 3, "ack")
    with pytest.raises(LeaseLost):
        await settling.confirmed_all(settled)


@given(
    st.lists(st.tuples(st.integers(0, 1), st.integers(1, 9)), min_size=1, max_size=6),
    st.lists(st.tuples(st.integers(0, 99), st.booleans()), max_size=20),
)
def test_every_record_is_settled_exactly_once(runs: list[tuple[int, int]], steps: list[tuple[int, bool]]) -> None:
    """Against a list of what is open, in the order of delivery."""
    book = LeaseTracker(lambda: None)
    records = []
    for number, (partition, count) in enumerate(runs):
        lease = book.grant(partition, number, 10 * number, count, 1, 0.0)
        records += [(lease, 10 * number + each) for each in range(count)]
    open_ = dict.fromkeys(range(len(records)))
    for place, up_to in steps:
        place %= len(records)
        lease, offset = records[place]
        if place not in open_:
            continue
        settled = {place}
        if up_to:
            settled |= {each for each in open_ if each < place and records[each][0].partition == lease.partition}
            book.settle_up_to(lease, offset, "ack")
        else:
            book.settle(lease, offset, "ack")
        for each in settled:
            del open_[each]
        said = {
            (lease_id, offset)
            for settling in book.collect()
            for frame in settling.frames()
            for lease_id, first, last in frame
            for offset in range(first, last + 1)
        }
        assert said == {(records[each][0].lease_id, records[each][1]) for each in settled}
        assert book.open_records == len(open_)


def test_cumulative_ack_skips_messages_in_a_transaction() -> None:
    book = LeaseTracker(lambda: None)
    lease = book.grant(0, 1, 0, 4, 1, 0.0)
    book.untrack(lease, 1)
    book.untrack(lease, 0)
    book.settle_up_to_soon(lease, 3, "ack")
    [settling] = book.collect()
    assert settling.frames() == [[[1, 2, 3]]]
    assert (lease.open_records, book.open_records) == (0, 0)
