"""Snapshot rows are encoded in chunks and isolated from later changes to their table."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from hypothesis import given
from hypothesis import strategies as st

from replication.machine.interface import run_steps
from replication.machine.snapshot_rows import CHUNK_ROWS, TableViews, pack_rows, unpack_rows


def test_rows_are_packed_and_read_in_chunks() -> None:
    rows = [[number, f"name {number}"] for number in range(3 * CHUNK_ROWS + 1)]
    assert len(list(pack_rows(rows))) == 4
    assert list(unpack_rows(run_steps(pack_rows(rows)))) == rows


def test_small_tables_use_the_legacy_encoding() -> None:
    rows = [[number, "a"] for number in range(CHUNK_ROWS)]
    assert run_steps(pack_rows(rows)) == rows
    assert list(unpack_rows(rows)) == rows


CHANGES = st.lists(st.tuples(st.sampled_from(["write", "take out", "begin again", "go on"]), st.integers(0, 9)))


@given(st.dictionaries(st.integers(0, 9), st.integers()), CHANGES)
def test_snapshot_ignores_later_table_changes(table: dict[int, int], changes: list[tuple[str, int]]) -> None:
    moments: TableViews[int] = TableViews()
    written: list[tuple[dict[int, int], dict[int, int], Iterator[tuple[int, int]]]] = []
    for what, key in [("begin again", 0), *changes]:
        if what == "begin again":
            moment = moments.begin(lambda key: (key, table.get(key)))
            written.append((dict(table), {}, moment.rows(list(table))))
        elif what == "go on":
            for _, found, rows in written:
                found.update(islice(rows, 1))
        else:
            moments.before_change(key)
            table.pop(key, None)
            if what == "write":
                table[key] = len(table)
    for then, found, rows in written:
        found.update(rows)
        assert found == then
