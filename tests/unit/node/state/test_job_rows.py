"""The packed table of the ledger, against a dict."""

from hypothesis import given
from hypothesis import strategies as st

from node.state.jobs.rows import NO_POINTER, Kind, Row, Rows

NUMBERS = st.integers(0, 300) | st.sampled_from([2**15, 2**31, 2**40, 2**61])


@given(st.dictionaries(NUMBERS, st.tuples(NUMBERS | st.just(NO_POINTER), NUMBERS, NUMBERS), max_size=30), NUMBERS)
def test_values_of_any_width_read_back_also_from_a_snapshot(facts, removed):
    rows = Rows()
    for offset, (pointer, attempts, elapsed_ms) in facts.items():
        rows.add(Row(offset, 1, Kind.DONE, pointer, attempts, elapsed_ms))
    rows.remove(removed, removed)
    facts.pop(removed, None)
    for table in (rows, rows.copy(), Rows.restored(rows.snapshot())):
        assert list(table.ranges()) == [(offset, offset) for offset in sorted(facts)]
        assert table.covering(removed) == []
        for offset, fact in facts.items():
            assert table.start <= offset < table.end
            assert table.covering(offset) == [Row(offset, 1, Kind.DONE, *fact)]


def test_a_row_of_a_busy_queue_takes_nine_bytes():
    rows = Rows()
    for number in range(8_000):
        rows.add(Row(10**9 + 2 * number, 1, Kind.DONE, 2 * 10**9 + number, 1, number))
    assert sum(len(part) for part in rows.snapshot() if isinstance(part, bytes)) == 9 * 8_000
