"""Deduplication of forwarded publishes within a bounded window."""

from __future__ import annotations

import cbor2
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs

from node.state.forward_dedup import (
    FORGOTTEN,
    FORWARD_WINDOW,
    SENDER_IDLE_MS_MAX,
    SENDERS_MAX,
    ForwardDedupTable,
    Stored,
    incarnation_of,
)
from node.state.machine import PartitionState
from tests.unit.node.memory_log import batch_entry


def test_a_request_is_found_until_it_falls_out_of_the_window() -> None:
    table = ForwardDedupTable()
    for request in range(1, FORWARD_WINDOW + 11):
        assert table.find((7, request)) is None
        table.record((7, request), request * 2, 1_000)
        assert table.find((7, request)) == Stored(request * 2, 1_000)
    assert table.find((7, 10)) is FORGOTTEN
    assert table.find((7, 11)) == Stored(22, 1_000)
    assert table.find((8, 1)) is None, "each incarnation has its own window"


def test_requests_may_be_applied_out_of_order_and_with_gaps() -> None:
    table = ForwardDedupTable()
    table.record((7, 40), 0, 1_000)
    table.record((7, 20), 1, 1_000)
    assert table.find((7, 20)) == Stored(1, 1_000)
    assert table.find((7, 30)) is None, "never applied, so it is accepted"
    table.record((7, 10 * FORWARD_WINDOW), 2, 1_000)
    assert table.find((7, 30)) is FORGOTTEN
    assert table.find((7, 40)) is FORGOTTEN


def test_least_recently_active_senders_are_evicted() -> None:
    table = ForwardDedupTable()
    for life in range(1, SENDERS_MAX + 2):
        table.record((life, 1), life, 1_000)
    assert len(table) == SENDERS_MAX
    assert table.find((1, 1)) is None
    table.record((2, 2), 0, 1_000 + SENDER_IDLE_MS_MAX)
    assert len(table) == 1


def test_a_clock_jump_expires_only_incarnations_that_have_ended() -> None:
    table = ForwardDedupTable()
    running, ended = (incarnation_of(1, 1), 1), (incarnation_of(2, 1), 1)
    for origin in (running, ended):
        table.record(origin, 0, 1_000, keeps_senders=True)
    table.record((incarnation_of(2, 2), 1), 2, 1_000 + SENDER_IDLE_MS_MAX, keeps_senders=True)
    assert table.find(running) is not None
    assert table.find(ended) is None


@given(st.lists(st.tuples(st.integers(1, 3), st.integers(1, 3 * FORWARD_WINDOW)), max_size=60))
def test_snapshot_round_trips(origins: list[tuple[int, int]]) -> None:
    table = ForwardDedupTable()
    for number, origin in enumerate(origins):
        table.record(origin, number, 1_000 + number)
    snapshot = table.snapshot()
    back = ForwardDedupTable.restored(cbor2.loads(cbor2.dumps(snapshot)))
    assert back.snapshot() == snapshot
    for origin in origins:
        assert back.find(origin) == table.find(origin)


def test_partition_snapshot_includes_the_table_except_in_version_1() -> None:
    state = PartitionState(is_queue=False)
    entry = batch_entry(1, 0, b"a")
    envelope = bytearray(entry.payload)
    envelope[10:26] = incarnation_of(3, 1).to_bytes(8) + (5).to_bytes(8)
    state.apply(structs.replace(entry, payload=bytes(envelope)))
    back = PartitionState(is_queue=False)
    back.restore(state.snapshot())
    assert back.forward_dedup.find((incarnation_of(3, 1), 5)) == Stored(0, back.log_time_ms)
    version, *fields = cbor2.loads(state.snapshot())
    assert version == 3
    back.restore(cbor2.dumps([1, *fields[:-2]]))
    assert (back.next_offset, len(back.forward_dedup)) == (1, 0)


def test_incarnation_ids_are_unique() -> None:
    assert len({incarnation_of(node, start) for node in range(1, 9) for start in range(1, 9)}) == 64
